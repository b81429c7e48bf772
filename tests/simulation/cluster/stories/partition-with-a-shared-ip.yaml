about: In a partition, one side serves only one Service of a shared IP.
seed: 113
layout:
  nodes: 2
  recommended: false
  ips:
  - host: 80
    mode: layer2
    policy: Local
    workloads: [mail, dns]
  mail_on: n1
  web_on: [n1, n2]
events:
- event: Partition
  at: 0.0
  nodes: [n1]
  seconds: 7.6
