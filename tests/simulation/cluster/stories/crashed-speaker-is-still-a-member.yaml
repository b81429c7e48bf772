about: With direct server return, a node whose speaker has just crashed joins a ring with its outdated rules.
seed: 44651
layout:
  nodes: 4
  recommended: true
  ips:
  - host: 95
    mode: layer2
    policy: Local
    workloads: [mail, dns]
    direct: true
  mail_on: n2
  web_on: [n3, n4]
events:
- {event: CrashPod, at: 0.0, workload: dns, node: n2}
- {event: KillSpeaker, at: 0.2, node: n4, seconds: 2.2}
