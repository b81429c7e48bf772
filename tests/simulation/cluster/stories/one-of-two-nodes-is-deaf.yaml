about: A node that receives nothing announces all IPs. The other one must win the clients back.
sequential: true
seed: 0
layout:
  nodes: 2
  recommended: false
  ips:
  - {host: 66, mode: layer2, policy: Local, workloads: [dns]}
events:
- {event: CutOneWay, node: n1, seconds: 25, direction: receiving}
