about: A node whose speaker is stopped goes into maintenance, while UDP flows drain there.
seed: 20061
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 119
    mode: layer2
    policy: Cluster
    workloads: [mail]
  mail_on: n2
  web_on: [n1, n3]
events:
- {event: StopSpeaker, at: 0.0, node: n1, seconds: 9.6}
- {event: Maintain, at: 2.4, node: n1, seconds: 7.0}
