about: A node that alone loses 30 % of its packets must give up its IP.
sequential: true
seed: 0
layout:
  nodes: 3
  recommended: false
  ips:
  - {host: 65, mode: layer2, policy: Local, workloads: [dns]}
events:
- {event: LosePackets, node: n1, seconds: 45, share: 0.3}
