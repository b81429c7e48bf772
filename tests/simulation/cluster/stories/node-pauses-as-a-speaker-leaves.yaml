about: A node pauses just before the speaker of the node that would take its IP leaves for a restart.
seed: 45620
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 78
    mode: layer2
    policy: Cluster
    workloads: [dns]
  mail_on: n2
  web_on: [n3]
events:
- {event: ReplaceSpeaker, at: 0.0, node: n3, seconds: 14.1}
- {event: Pause, at: 0.2, node: n2, seconds: 0.7}
