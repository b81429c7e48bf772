about: With direct server return, a node dies while another has no speaker, and so keeps rules that lead to the dead one.
seed: 22110
layout:
  nodes: 4
  recommended: true
  ips:
  - host: 81
    mode: layer2
    policy: Local
    workloads: [dns]
    direct: true
  mail_on: n1
  web_on: [n1]
events:
- {event: ReplaceSpeaker, at: 0.0, node: n1, seconds: 17.0}
- {event: Reboot, at: 0.2, node: n4, seconds: 26.5}
