about: A node that receives nothing keeps accusing the others. Those packets must not keep it alive.
sequential: true
seed: 1
layout:
  nodes: 3
  recommended: false
  ips:
  - {host: 82, mode: layer2, policy: Local, workloads: [web]}
  web_on: [n1, n2]
events:
- {event: CutOneWay, node: n1, seconds: 10, direction: receiving}
