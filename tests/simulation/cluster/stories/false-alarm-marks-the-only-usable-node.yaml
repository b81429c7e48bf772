about: Only one node has the advertisement's interface. The others lose sight of it, and mark its Pod as not ready.
seed: 0
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 70
    mode: layer2-second
    policy: Local
    workloads: [dns]
  second_network: [n1]
events:
- event: Partition
  at: 0.0
  nodes: [n1]
  seconds: 6.0
