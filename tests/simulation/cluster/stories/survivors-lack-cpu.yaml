about: The announcing node loses power while the other speakers stall for up to half a second.
sequential: true
seed: 0
layout:
  nodes: 3
  recommended: true
  ips:
  - {host: 65, mode: layer2, policy: Local, workloads: [dns]}
  - {host: 67, mode: layer2, policy: Cluster, workloads: [dns]}
events:
- {event: StarvedReboot, node: n1, seconds: 15, stall_s: 0.5}
