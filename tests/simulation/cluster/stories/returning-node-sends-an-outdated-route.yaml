about: A node is isolated while the only other speaker that it knows is lost, so it offers a shared IP. On its return, the router
  gets that route for a moment.
seed: 1
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 72
    mode: bgp
    policy: Local
    workloads: [mail, dns]
    direct: true
  - host: 96
    mode: bgp
    policy: Cluster
    workloads: [dns]
  - host: 113
    mode: bgp
    policy: Cluster
    workloads: [mail, dns]
    direct: true
  - host: 93
    mode: bgp
    policy: Local
    workloads: [dns]
  - host: 95
    mode: bgp
    policy: Local
    workloads: [mail]
    direct: true
  mail_on: n3
  web_on: [n1, n2]
events:
- {event: ReplaceSpeaker, at: 0.0, node: n3, seconds: 16.0}
- event: Isolate
  at: 14.8
  nodes: [n1]
  seconds: 16.4
- {event: Maintain, at: 15.6, node: n3, seconds: 11.1}
