about: Only one node serves both Services of a BGP IP, and its speaker restarts. A node with one of them must get no share meanwhile.
sequential: true
seed: 515307
layout:
  nodes: 2
  recommended: true
  ips:
  - host: 103
    mode: bgp-graceful
    policy: Cluster
    workloads: [dns]
  - host: 98
    mode: bgp-graceful
    policy: Local
    workloads: [mail, dns]
  - host: 73
    mode: layer2
    policy: Local
    workloads: [dns, web]
    direct: true
  mail_on: n2
  web_on: [n1]
  inside_clients: [n1]
  route_failover: true
events:
- {event: Deselect, mode: bgp-graceful, node: n1, seconds: 4.2}
- {event: KillSpeaker, node: n2, seconds: 0.7}
