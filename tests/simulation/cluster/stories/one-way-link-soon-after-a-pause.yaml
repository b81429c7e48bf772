about: A node's link fails one way soon after it has paused. Detection is slower then, and only just keeps the limit.
sequential: true
seed: 5373100
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 73
    mode: layer2
    policy: Cluster
    workloads: [mail]
  - host: 81
    mode: layer2
    policy: Local
    workloads: [mail, dns]
  mail_on: n1
  web_on: [n2]
events:
- {event: Pause, node: n2, seconds: 0.6}
- {event: CutOneWay, node: n2, seconds: 7.0, direction: receiving}
