about: An IP moves to a node that still drains it, and whose kube-proxy lacks the new Pod.
seed: 30398
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 126
    mode: layer2
    policy: Local
    workloads: [mail]
    direct: true
  - host: 71
    mode: layer2
    policy: Local
    workloads: [dns, web]
  - host: 118
    mode: layer2
    policy: Local
    workloads: [dns, web]
  - host: 86
    mode: layer2
    policy: Local
    workloads: [mail, dns]
  - host: 68
    mode: layer2
    policy: Local
    workloads: [mail]
    direct: true
  mail_on: n2
  web_on: [n2, n3]
events:
- {event: Update, at: 0.0, workload: mail, node: n1}
- {event: Deselect, at: 3.3, mode: layer2, node: n3, seconds: 9.1}
- {event: ToggleWebPod, at: 4.2, node: n1}
