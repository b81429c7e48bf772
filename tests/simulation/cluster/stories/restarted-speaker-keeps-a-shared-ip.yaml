about: While a speaker restarts in the same Pod, a shared IP moves to a node that serves only one of its Services.
seed: 225
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 116
    mode: layer2
    policy: Local
    workloads: [mail, dns]
  mail_on: n2
  web_on: [n3]
events:
- {event: StopSpeaker, at: 0.0, node: n2, seconds: 1.0}
