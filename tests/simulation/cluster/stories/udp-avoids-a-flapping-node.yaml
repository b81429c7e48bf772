about: The IP has left a node whose link flaps. New UDP flows must not pass through that node while it drains.
sequential: true
seed: 0
layout:
  nodes: 3
  recommended: true
  ips:
  - {host: 65, mode: layer2, policy: Local, workloads: [web]}
events:
- {event: FlapLink, node: n1, times: 6, down_s: 5, up_s: 5}
