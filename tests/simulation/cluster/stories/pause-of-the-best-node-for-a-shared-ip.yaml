about: The only node that serves a whole shared IP pauses for under a second.
seed: 124
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 117
    mode: layer2
    policy: Local
    workloads: [mail, dns]
  mail_on: n3
  web_on: [n1, n3]
events:
- {event: Pause, at: 0.0, node: n3, seconds: 0.9}
