about: With direct server return, a terminating Pod takes new connections while the next node waits for its kube-proxy.
seed: 43564
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 94
    mode: layer2
    policy: Local
    workloads: [dns]
    direct: true
  - host: 123
    mode: layer2
    policy: Cluster
    workloads: [dns]
  - host: 84
    mode: layer2
    policy: Local
    workloads: [mail, dns]
  - host: 98
    mode: layer2
    policy: Local
    workloads: [mail, dns]
  - host: 85
    mode: layer2
    policy: Cluster
    workloads: [dns]
  mail_on: n3
  web_on: [n1, n2]
events:
- {event: Reboot, at: 0.0, node: n3, seconds: 15.2, kube_proxy_late_s: 11.0}
- {event: RollOutSpeakers, at: 15.4}
- {event: Update, at: 15.5, workload: dns, node: n3}
- {event: KillController, at: 25.0, seconds: 9.9}
