about: In a partition, a node's Pod is marked as not ready while the node still answers for the IP.
fails_with: 'layer 2 request fails: the node has no endpoint'
seed: 144
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 94
    mode: layer2
    policy: Local
    workloads: [dns]
  mail_on: n2
  web_on: [n1, n2]
events:
- event: Partition
  at: 0.0
  nodes: [n3]
  seconds: 9.4
