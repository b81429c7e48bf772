about: With direct server return, a dead link, an update and two speaker restarts make a packet circle between the nodes.
seed: 180
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 65
    mode: layer2-second
    policy: Local
    workloads: [dns]
    direct: true
  mail_on: n3
  web_on: [n2, n3]
  second_network: [n1, n2, n3]
events:
- {event: CutSecondLink, at: 0.0, node: n3, seconds: 5.3, keeps_carrier: true}
- {event: StopSpeaker, at: 0.3, node: n3, seconds: 1.4}
- {event: Update, at: 0.5, workload: dns, node: n3}
- {event: KillSpeaker, at: 6.2, node: n3, seconds: 1.6}
