about: A node that receives nothing changes its health report. That must not revive it, or its Pods get traffic again.
sequential: true
seed: 1
layout:
  nodes: 2
  recommended: true
  ips:
  - {host: 73, mode: bgp-bfd, policy: Cluster, workloads: [dns]}
events:
- {event: CutOneWay, node: n2, seconds: 7, direction: receiving}
