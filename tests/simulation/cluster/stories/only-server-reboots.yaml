about: >-
  The only server also runs Pods, and reboots. They return with new IPs, while the other nodes' kube-proxies and ingress
  controllers are still in their backoff.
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
- {event: PowerOff, node: n1, seconds: 30}
