about: A new speaker does not know the connections that its node already has. They break when the IP next leaves the node.
seed: 44
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 83
    mode: layer2
    policy: Cluster
    workloads: [mail]
  mail_on: n1
  web_on: [n1, n3]
events:
- {event: ReplaceSpeaker, at: 0.0, node: n1, seconds: 2.8}
- {event: Deselect, at: 4.0, mode: layer2, node: n1, seconds: 4.5}
