about: With route failover and BFD, a node is cut off for just longer than BFD's detection time.
sequential: true
seed: 4
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 116
    mode: bgp-graceful-bfd
    policy: Cluster
    workloads: [mail]
    direct: true
  - host: 126
    mode: bgp-graceful-bfd
    policy: Local
    workloads: [web]
  - host: 125
    mode: bgp-graceful-bfd
    policy: Local
    workloads: [mail, dns]
  - host: 123
    mode: bgp-graceful-bfd
    policy: Local
    workloads: [web]
  - host: 110
    mode: bgp-graceful-bfd
    policy: Local
    workloads: [mail, dns]
    direct: true
  - host: 65
    mode: bgp-graceful-bfd
    policy: Local
    workloads: [ingress]
  mail_on: n2
  web_on: [n2, n3]
  inside_clients: [n3]
  backends: StatefulSet
  control_plane: [n2, n3, n1]
  route_failover: true
events:
- event: Isolate
  nodes: [n3]
  seconds: 3.2
