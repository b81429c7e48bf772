about: Both sides of a partition announce the IPs. Afterwards, clients must return to the owner before it is the only node with
  a Pod.
seed: 0
layout:
  nodes: 3
  recommended: false
  ips:
  - {host: 66, mode: layer2, policy: Local, workloads: [web]}
events:
- {event: Partition, nodes: [n1], seconds: 20}
- {event: ToggleWebPod, at: 25, node: n1}
