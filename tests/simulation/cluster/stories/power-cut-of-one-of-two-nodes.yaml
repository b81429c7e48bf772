about: Two nodes have no majority to mark Pods, so only traffic steering keeps requests from the dead endpoints.
sequential: true
seed: 0
layout:
  nodes: 2
  recommended: true
  ips:
  - {host: 67, mode: layer2, policy: Cluster, workloads: [dns]}
events:
- {event: Reboot, node: n1, seconds: 10}
