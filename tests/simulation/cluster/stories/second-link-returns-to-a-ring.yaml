about: >-
  A node's second link returns. Meanwhile, the other node with a Pod has accepted connections on that network, where it had no
  rules. It must copy them from conntrack when it begins to pass packets on there.
sequential: true
seed: 40687838
layout:
  nodes: 4
  recommended: true
  ips:
  - host: 124
    mode: bgp
    policy: Local
    workloads: [web]
    direct: true
  - host: 65
    mode: bgp-graceful
    policy: Local
    workloads: [web]
  mail_on: n3
  web_on: [n1, n4]
  second_network: [n1, n2, n3, n4]
events:
- {event: StopSpeaker, node: n3, seconds: 4.4}
- {event: CutSecondLink, node: n4, seconds: 10.8, keeps_carrier: true}
