about: A crashed speaker does not return soon, so its IP must move.
sequential: true
seed: 0
layout:
  nodes: 3
  recommended: false
  ips:
  - {host: 65, mode: layer2, policy: Local, workloads: [dns]}
events:
- {event: KillSpeaker, node: n1, seconds: 25}
