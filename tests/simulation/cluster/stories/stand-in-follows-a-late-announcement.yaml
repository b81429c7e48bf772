about: A speaker begins to announce an IP after SIGTERM, while it looks for a stand-in. The stand-in answers for that IP too.
seed: 20007
layout:
  nodes: 3
  recommended: false
  ips:
  - host: 101
    mode: layer2
    policy: Local
    workloads: [mail, dns]
  mail_on: n2
  web_on: [n2, n3]
events:
- {event: RollOutSpeakers, at: 0.0}
- {event: Reboot, at: 3.5, node: n2, seconds: 56.6}
- {event: Update, at: 4.9, workload: mail, node: n1}
