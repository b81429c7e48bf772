about: A speaker stalls while it answers for a node whose speaker is being replaced. Nobody else answers ARP.
seed: 0
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 67
    mode: layer2
    policy: Cluster
    workloads: [dns]
events:
- {event: Maintain, at: 0.0, node: n1, seconds: 5.0}
- {event: Maintain, at: 0.0, node: n2, seconds: 8.0}
- {event: ReplaceSpeaker, at: 9.0, node: n1, seconds: 1.0}
- {event: StallSpeaker, at: 11.5, node: n2, seconds: 5.0}
