about: The only node with both Services of an IP gets its link back. The connections that another node has accepted survive.
sequential: true
seed: 5373121
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 113
    mode: layer2
    policy: Local
    workloads: [dns, web]
    direct: true
  mail_on: n2
  web_on: [n2]
events:
- {event: FlapLink, node: n2, times: 3, down_s: 4.1, up_s: 5.1}
