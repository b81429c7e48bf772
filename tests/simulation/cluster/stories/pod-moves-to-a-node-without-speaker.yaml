about: With direct server return, the only Pod moves to a node whose speaker is away. That node gets no IP until the speaker is
  back.
seed: 0
layout:
  nodes: 3
  recommended: true
  mail_on: n3
  ips:
  - {host: 103, mode: layer2, policy: Local, workloads: [mail, dns], direct: true}
events:
- {event: ReplaceSpeaker, node: n2, seconds: 30}
- {event: Update, at: 5, workload: mail, node: n2}
