about: A node whose link keeps failing must not take its IP back each time.
sequential: true
seed: 0
layout:
  nodes: 3
  recommended: false
  ips:
  - {host: 65, mode: layer2, policy: Local, workloads: [dns]}
events:
- {event: FlapLink, node: n1, times: 8, down_s: 5, up_s: 10}
