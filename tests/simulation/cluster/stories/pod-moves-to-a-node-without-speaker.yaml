about: With direct server return, the rules of a node whose speaker is away pass TCP to the previous holder, even after the only
  Pod has moved to that node.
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
