about: A new speaker finds its own node's connections to an IP in conntrack. They must not attract the packets of a later move.
sequential: true
seed: 177
layout:
  nodes: 3
  recommended: true
  mail_on: n2
  second_network: [n1, n2, n3]
  inside_clients: [n1]
  ips:
  - {host: 108, mode: layer2-second, policy: Cluster, workloads: [dns]}
  - {host: 86, mode: layer2-second, policy: Local, workloads: [mail], direct: true}
events:
- {event: RollOutSpeakers}
- {event: Maintain, node: n2, seconds: 5}
