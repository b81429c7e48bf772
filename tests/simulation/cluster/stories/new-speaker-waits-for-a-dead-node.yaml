about: A new speaker announces nothing for a while, because the only other node is dead.
seed: 32
layout:
  nodes: 2
  recommended: false
  ips:
  - host: 97
    mode: layer2
    policy: Local
    workloads: [web]
  mail_on: n2
  web_on: [n1, n2]
events:
- {event: ReplaceSpeaker, at: 0.0, node: n1, seconds: 62.6}
- {event: Reboot, at: 65.3, node: n2, seconds: 5.5}
