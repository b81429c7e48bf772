about: A node is isolated for five seconds. The recommended install breaks BGP connections that the basic one keeps.
seed: 40
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 107
    mode: bgp-graceful
    policy: Local
    workloads: [dns]
  mail_on: n2
  web_on: [n1, n3]
events:
- event: Isolate
  at: 0.0
  nodes: [n1]
  seconds: 5.4
