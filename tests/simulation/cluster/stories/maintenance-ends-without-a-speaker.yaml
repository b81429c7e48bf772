about: With direct server return, a node's maintenance ends while its speaker is away.
seed: 21165
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 87
    mode: bgp
    policy: Local
    workloads: [web]
  - host: 88
    mode: bgp
    policy: Local
    workloads: [mail]
    direct: true
  - host: 75
    mode: bgp
    policy: Cluster
    workloads: [mail]
    direct: true
  - host: 95
    mode: bgp
    policy: Cluster
    workloads: [dns]
    direct: true
  - host: 118
    mode: bgp
    policy: Local
    workloads: [web]
  mail_on: n1
  web_on: [n1, n3]
events:
- {event: Update, at: 0.0, workload: mail, node: n1}
- {event: ReplaceSpeaker, at: 2.1, node: n2, seconds: 4.0}
- {event: StallKubeProxy, at: 3.4, node: n2, seconds: 1.0}
- {event: ReplaceSpeaker, at: 9.8, node: n1, seconds: 8.9}
- {event: Maintain, at: 10.7, node: n1, seconds: 4.7}
