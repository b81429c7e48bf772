about: After a change of a pool's IPv6 prefix, nobody answers ARP for the unchanged IPv4 address for some seconds.
seed: 5
layout:
  nodes: 3
  recommended: false
  ips:
  - host: 114
    mode: layer2
    policy: Local
    workloads: [dns]
  mail_on: n2
  web_on: [n1]
events:
- {event: ChangePrefix, at: 0.0, mode: layer2}
