about: In a partition, a node takes an IP, and then its Pod is marked as not ready.
seed: 32154
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 78
    mode: layer2
    policy: Local
    workloads: [dns]
  - host: 95
    mode: layer2
    policy: Cluster
    workloads: [mail, dns]
  - host: 126
    mode: layer2
    policy: Cluster
    workloads: [mail, dns]
  - host: 76
    mode: layer2
    policy: Local
    workloads: [dns]
  - host: 115
    mode: layer2
    policy: Local
    workloads: [dns]
  mail_on: n3
  web_on: [n2, n3]
events:
- event: Partition
  at: 0.0
  nodes: [n2]
  seconds: 6.3
