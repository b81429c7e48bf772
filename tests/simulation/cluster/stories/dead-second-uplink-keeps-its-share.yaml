about: With direct server return, traffic is still forwarded to a node whose second uplink is dead.
fails_with: 'BGP request fails: forwarded to a silent node'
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
