about: A speaker is down for more than ten seconds. A shared IP moves to a node that serves only one of its Services.
seed: 341
layout:
  nodes: 3
  recommended: false
  ips:
  - host: 100
    mode: layer2
    policy: Local
    workloads: [mail, dns]
  mail_on: n1
  web_on: [n1, n2]
events:
- {event: KillSpeaker, at: 0.0, node: n1, seconds: 15.1}
