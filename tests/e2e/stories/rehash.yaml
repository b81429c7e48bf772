about: Without traffic steering, the router moves connections to another node during a maintenance.
seed: 1
layout:
  nodes: 2
  recommended: false
  ips:
  - {host: 70, mode: bgp, policy: Local, workloads: [web]}
  mail_on: n1
  web_on: [n1, n2]
events:
- {event: Maintain, at: 15, node: n1, seconds: 15}
