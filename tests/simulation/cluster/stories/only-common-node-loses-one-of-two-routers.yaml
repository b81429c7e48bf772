about: A shared IP stays on the only node with both Pods while one router still reaches it. For the other router's clients, that is 'No Pod'.
sequential: true
seed: 1
layout:
  nodes: 2
  recommended: false
  ips:
  - {host: 65, mode: bgp, policy: Local, workloads: [mail, dns]}
  - {host: 66, mode: bgp-graceful, policy: Local, workloads: [mail, dns]}
  second_network: [n1, n2]
events:
- {event: CutSecondLink, node: n1, seconds: 11.5, keeps_carrier: false}
