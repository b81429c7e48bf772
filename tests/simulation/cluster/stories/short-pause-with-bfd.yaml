about: A node with BFD pauses for under a second.
seed: 47
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 89
    mode: bgp-bfd
    policy: Local
    workloads: [dns]
  mail_on: n1
  web_on: [n2, n3]
events:
- {event: Pause, at: 0.0, node: n3, seconds: 0.7}
