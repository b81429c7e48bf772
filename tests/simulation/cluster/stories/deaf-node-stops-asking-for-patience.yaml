about: A node that receives nothing loses the member for which it has asked for patience. Its new marker must not revive it.
sequential: true
seed: 1
layout:
  nodes: 2
  recommended: true
  ips:
  - {host: 116, mode: bgp-graceful-bfd, policy: Cluster, workloads: [dns]}
  - {host: 110, mode: layer2-second, policy: Cluster, workloads: [mail]}
  mail_on: n2
  second_network: [n2]
events:
- {event: CutOneWay, node: n2, seconds: 10, direction: receiving}
