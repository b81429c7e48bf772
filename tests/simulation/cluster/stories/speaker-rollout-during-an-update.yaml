about: A Pod moves during a rollout of the speakers. Nobody answers ARP for a while.
seed: 22
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 106
    mode: layer2
    policy: Local
    workloads: [mail]
  mail_on: n1
  web_on: [n1]
events:
- {event: RollOutSpeakers, at: 0.0}
- {event: Update, at: 2.2, workload: mail, node: n2}
