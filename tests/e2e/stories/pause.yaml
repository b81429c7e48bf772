about: The only node of mail is paused. The only Pod of web is on the other node.
seed: 1
layout:
  nodes: 2
  recommended: false
  ips:
  - {host: 70, mode: layer2, policy: Local, workloads: [mail]}
  - {host: 71, mode: bgp, policy: Local, workloads: [web]}
  mail_on: n1
  web_on: [n2]
events:
- {event: Pause, at: 0, node: n1, seconds: 2}
