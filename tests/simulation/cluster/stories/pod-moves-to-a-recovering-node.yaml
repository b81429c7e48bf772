about: The only Pod moves to a node whose link has just recovered.
seed: 30432
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 108
    mode: layer2-second
    policy: Local
    workloads: [mail]
  mail_on: n1
  web_on: [n2, n3]
  second_network: [n1, n2, n3]
events:
- {event: CutSecondLink, at: 0.0, node: n3, seconds: 23.4}
- {event: Pause, at: 21.0, node: n3, seconds: 1.3}
- {event: Update, at: 23.9, workload: mail, node: n3}
