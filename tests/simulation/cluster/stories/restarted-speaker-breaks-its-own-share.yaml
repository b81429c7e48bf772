about: With direct server return, a speaker exits and restarts in the same Pod. The connections of its own share go to another node.
seed: 62
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 67
    mode: layer2
    policy: Local
    workloads: [dns]
    direct: true
events:
- {event: StopSpeaker, at: 0.0, node: n1, seconds: 1.0}
