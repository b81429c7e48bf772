about: The speaker of the only node on the second network is replaced. Nobody answers ARP there meanwhile.
seed: 2409
layout:
  nodes: 3
  recommended: false
  ips:
  - host: 124
    mode: layer2-second
    policy: Local
    workloads: [dns]
  mail_on: n1
  web_on: [n1, n2]
  second_network: [n1]
events:
- {event: ReplaceSpeaker, at: 0.0, node: n1, seconds: 3.0}
