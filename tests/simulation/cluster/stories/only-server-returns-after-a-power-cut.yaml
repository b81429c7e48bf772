about: >-
  The only server loses power for longer than Kubernetes needs to notice that, but Kubernetes is gone with it.
sequential: true
seed: 1
layout:
  nodes: 3
  recommended: true
  ips:
  - {host: 65, mode: layer2, policy: Local, workloads: [ingress]}
  - {host: 66, mode: layer2, policy: Cluster, workloads: [dns]}
  inside_clients: [n2]
  control_plane: [n1]
events:
- {event: Reboot, node: n1, seconds: 150}
