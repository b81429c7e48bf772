about: A node loses packets to two routers, and only one other node uses both. They are compared at the router that all use.
sequential: true
seed: 5373172
layout:
  nodes: 3
  recommended: false
  ips:
  - host: 124
    mode: bgp-bfd
    policy: Local
    workloads: [dns]
  - host: 65
    mode: bgp-graceful-bfd
    policy: Local
    workloads: [web]
  mail_on: n2
  web_on: [n2, n3]
  second_network: [n1, n2]
events:
- {event: LosePackets, node: n2, seconds: 38.6, share: 0.3}
