about: Nobody is blamed, because the clients could be on either side. Each outage is a partition.
seed: 0
layout:
  nodes: 3
  recommended: true
  ips:
  - {host: 65, mode: layer2, policy: Local, workloads: [dns]}
  - {host: 66, mode: layer2, policy: Cluster, workloads: [dns]}
events:
- {event: FlapUplink, nodes: [n2, n3], times: 6, down_s: 5, up_s: 8}
