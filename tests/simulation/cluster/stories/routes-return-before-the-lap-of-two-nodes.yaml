about: One of two nodes with route failover gets its link back. Its routes return before it asks the other node again, and UDP flows move.
fails_with: 'flapping link: BGP connections break'
sequential: true
seed: 9700074
layout:
  nodes: 2
  recommended: true
  ips:
  - host: 98
    mode: bgp
    policy: Local
    workloads: [dns, web]
  - host: 94
    mode: bgp
    policy: Local
    workloads: [mail]
    direct: true
  - host: 104
    mode: bgp
    policy: Local
    workloads: [web]
  - host: 86
    mode: bgp
    policy: Local
    workloads: [web]
  - host: 78
    mode: bgp
    policy: Cluster
    workloads: [mail]
    direct: true
  mail_on: n1
  web_on: [n1, n2]
  route_failover: true
events:
- {event: Update, workload: mail, node: n1}
- {event: FlapLink, node: n2, times: 2, down_s: 5.5, up_s: 6.3}
