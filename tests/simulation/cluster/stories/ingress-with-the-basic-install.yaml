about: The leader's node dies, and with it the watched API server. The new leader gives every node a new grace period.
sequential: true
seed: 0
layout:
  nodes: 3
  recommended: false
  control_plane: [n1, n2, n3]
  watched: n1
  ips:
  - {host: 65, mode: layer2, policy: Local, workloads: [ingress]}
events:
- {event: Reboot, node: n1, seconds: 75}
