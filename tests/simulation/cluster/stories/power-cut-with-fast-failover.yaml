about: The announcing node loses power. Fast failover moves its IPs within a second.
sequential: true
seed: 0
layout:
  nodes: 3
  recommended: true
  inside_clients: [n3]
  ips:
  - {host: 65, mode: layer2, policy: Local, workloads: [dns]}
  - {host: 67, mode: layer2, policy: Cluster, workloads: [dns]}
events:
- {event: Reboot, node: n1, seconds: 10}
