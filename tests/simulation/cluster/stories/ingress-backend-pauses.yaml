about: The node of a backend and of the watched API server pauses. The redirect breaks no connection from before.
sequential: true
seed: 0
layout:
  nodes: 3
  recommended: true
  control_plane: [n1, n2, n3]
  watched: n2
  ips:
  - {host: 65, mode: layer2, policy: Local, workloads: [ingress]}
events:
- {event: Pause, node: n2, seconds: 1.5}
