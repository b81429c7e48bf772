about: The IP has left a node whose link loses packets. New UDP flows must not pass through that node while it drains.
sequential: true
seed: 0
layout:
  nodes: 3
  recommended: true
  ips:
  - {host: 65, mode: layer2, policy: Local, workloads: [web]}
events:
- {event: LosePackets, node: n1, seconds: 40, share: 0.3}
