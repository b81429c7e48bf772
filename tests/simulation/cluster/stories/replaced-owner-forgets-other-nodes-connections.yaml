about: The new speaker on an IP's node deletes the rules that forward open connections to another node.
seed: 168
layout:
  nodes: 4
  recommended: true
  ips:
  - host: 77
    mode: layer2
    policy: Local
    workloads: [dns]
  mail_on: n3
  web_on: [n1, n4]
events:
- {event: ReplaceSpeaker, at: 0.0, node: n2, seconds: 4.5}
