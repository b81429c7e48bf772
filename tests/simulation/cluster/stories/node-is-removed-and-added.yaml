about: A node leaves the cluster in the planned way, and joins it again.
sequential: true
seed: 0
layout:
  nodes: 3
  recommended: false
  ips:
  - {host: 65, mode: layer2, policy: Local, workloads: [dns]}
  - {host: 100, mode: bgp-graceful, policy: Local, workloads: [dns]}
events:
- {event: RemoveNode, node: n1}
- {event: AddPeer, refuses: true}
- {event: AddNode, node: n1}
