about: A new speaker finds its own node's connections to an IP in conntrack. They must not attract the packets of a later move.
sequential: true
seed: 0
layout:
  nodes: 3
  recommended: true
  web_on: [n1, n2, n3]
  inside_clients: [n2, n3]
  ips:
  - {host: 65, mode: layer2, policy: Local, workloads: [web]}
events:
- {event: ReplaceSpeaker, node: n3, seconds: 0}
- {event: Maintain, node: n1, seconds: 5}
