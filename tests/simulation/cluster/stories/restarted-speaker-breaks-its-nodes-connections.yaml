about: A speaker exits and restarts in the same Pod. Connections through its node break, although node and Pod stay.
seed: 62
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 84
    mode: layer2
    policy: Local
    workloads: [web]
  mail_on: n3
  web_on: [n1, n2]
events:
- {event: StopSpeaker, at: 0.0, node: n1, seconds: 4.2}
