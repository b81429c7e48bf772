about: >-
  The only server reboots, and its Pods get each other's old IPs. No connection to such an IP may be redirected.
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
- {event: PowerOff, node: n1, seconds: 30, reuses_ips: true}
