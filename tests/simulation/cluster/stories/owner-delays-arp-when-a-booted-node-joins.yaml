about: A node returns with a late kube-proxy. Its speaker does not steer yet, so the owner must not hold its ARP replies for an answer.
sequential: true
seed: 176
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 79
    mode: layer2
    policy: Cluster
    workloads: [mail]
  - host: 88
    mode: layer2
    policy: Local
    workloads: [dns]
  mail_on: n1
  web_on: [n2, n3]
events:
- {event: RemoveNode, node: n1}
- {event: Reboot, node: n3, seconds: 14.2, kube_proxy_late_s: 10.5}
