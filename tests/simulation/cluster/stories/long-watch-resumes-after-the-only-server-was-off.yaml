about: The only server is off for minutes. The watches that resume afterwards are not reported as stale for that time.
sequential: true
seed: 5053
layout:
  nodes: 2
  recommended: false
  ips:
  - {host: 65, mode: layer2, policy: Local, workloads: [dns]}
  control_plane: [n1]
events:
- {event: PowerOff, node: n1, seconds: 135}
- {event: Idle, seconds: 70}
