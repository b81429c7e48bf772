about: After a change of a pool's IPv6 prefix, the route to the unchanged IPv4 address is withdrawn for some seconds.
seed: 105
layout:
  nodes: 3
  recommended: false
  ips:
  - host: 98
    mode: bgp
    policy: Cluster
    workloads: [mail]
  mail_on: n3
  web_on: [n1, n2]
events:
- {event: ChangePrefix, at: 0.0, mode: bgp}
