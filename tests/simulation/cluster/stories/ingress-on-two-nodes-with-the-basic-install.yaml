about: Of two nodes, the one with the control plane dies. Nothing removes its Pod from the endpoints until it is back.
sequential: true
seed: 0
layout:
  nodes: 2
  recommended: false
  control_plane: [n1]
  ips:
  - {host: 65, mode: layer2, policy: Local, workloads: [ingress]}
events:
- {event: Reboot, node: n1, seconds: 20}
