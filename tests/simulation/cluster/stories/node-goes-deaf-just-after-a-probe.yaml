about: >-
  The slowest detection of a one-way link. The node is suspected two probe intervals later. It still sends, so the suspicion
  lasts 2.72 s instead of 2.04 s.
sequential: true
seed: 421452573
layout:
  nodes: 4
  recommended: false
  ips:
  - host: 126
    mode: layer2
    policy: Local
    workloads: [dns, web]
  mail_on: n1
  web_on: [n1, n2]
events:
- {event: Pause, node: n2, seconds: 1.0}
- {event: CutOneWay, node: n1, seconds: 4.7, direction: receiving}
