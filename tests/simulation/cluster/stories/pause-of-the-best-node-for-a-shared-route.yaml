about: With BGP, the only node that serves a whole shared IP pauses.
seed: 22614
layout:
  nodes: 5
  recommended: true
  ips:
  - host: 100
    mode: bgp
    policy: Local
    workloads: [dns, web]
  - host: 104
    mode: bgp
    policy: Local
    workloads: [web]
  - host: 121
    mode: bgp
    policy: Cluster
    workloads: [mail, dns]
  - host: 89
    mode: bgp
    policy: Local
    workloads: [mail, dns]
  - host: 107
    mode: bgp
    policy: Cluster
    workloads: [dns]
  mail_on: n2
  web_on: [n4]
events:
- {event: Pause, at: 0.0, node: n2, seconds: 1.6}
- {event: Maintain, at: 0.6, node: n3, seconds: 4.3}
