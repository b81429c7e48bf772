about: With direct server return, a node loses its share when its second uplink dies but keeps its carrier.
seed: 1184
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 65
    mode: bgp-bfd
    policy: Cluster
    workloads: [mail]
    direct: true
  mail_on: n3
  web_on: [n1, n2]
  second_network: [n1, n2, n3]
events:
- {event: CutSecondLink, at: 0.0, node: n1, seconds: 7.2, keeps_carrier: true}
