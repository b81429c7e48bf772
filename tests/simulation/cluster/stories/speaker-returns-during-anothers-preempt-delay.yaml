about: A booted node serves an IP while the other node's speaker is replaced. It yields only once that has loaded its rules.
sequential: true
seed: 8420304
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 100
    mode: bgp-graceful
    policy: Local
    workloads: [dns]
  - host: 117
    mode: bgp-graceful
    policy: Local
    workloads: [web]
  - host: 112
    mode: bgp-graceful
    policy: Cluster
    workloads: [mail, dns]
  - host: 77
    mode: bgp-graceful
    policy: Cluster
    workloads: [mail]
  - host: 113
    mode: bgp-graceful
    policy: Local
    workloads: [mail]
  mail_on: n3
  web_on: [n1, n3]
  route_failover: true
events:
- {event: ReplaceSpeaker, node: n1, seconds: 17.7}
- {event: PowerOff, node: n1, seconds: 23.6, halt_s: 30}
- {event: KillSpeaker, node: n3, seconds: 1.9}
- {event: RollOutSpeakers}
