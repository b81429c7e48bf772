about: A speaker that has just been replaced gets SIGTERM, before its stand-in has ended.
seed: 21447
layout:
  nodes: 3
  recommended: false
  ips:
  - host: 122
    mode: layer2
    policy: Cluster
    workloads: [mail]
  mail_on: n1
  web_on: [n1, n2]
events:
- {event: ChangePrefix, at: 0.0, mode: layer2}
- {event: ReplaceSpeaker, at: 2.2, node: n2, seconds: 0.8}
- {event: Deselect, at: 5.7, mode: layer2, node: n3, seconds: 12.5}
- {event: StopSpeaker, at: 7.7, node: n2, seconds: 8.4}
