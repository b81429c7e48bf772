about: With direct server return, a node pauses for 1.3 s while its speaker is away.
seed: 41492
layout:
  nodes: 4
  recommended: true
  ips:
  - host: 84
    mode: layer2-second
    policy: Local
    workloads: [dns]
    direct: true
  mail_on: n3
  web_on: [n3]
  second_network: [n1, n2, n3, n4]
events:
- {event: Pause, at: 0.0, node: n1, seconds: 1.3}
- {event: ReplaceSpeaker, at: 1.4, node: n1, seconds: 93.3}
- {event: Pause, at: 5.3, node: n1, seconds: 1.3}
