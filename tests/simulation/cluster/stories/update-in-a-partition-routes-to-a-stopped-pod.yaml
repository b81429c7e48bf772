about: The speakers are partitioned during a rolling update. A node advertises until after its terminating Pod has stopped.
seed: 17
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 76
    mode: bgp-bfd
    policy: Local
    workloads: [dns]
  - host: 114
    mode: bgp-bfd
    policy: Cluster
    workloads: [dns]
  - host: 110
    mode: bgp-bfd
    policy: Local
    workloads: [dns, web]
  - host: 99
    mode: bgp-bfd
    policy: Cluster
    workloads: [dns]
    direct: true
  - host: 107
    mode: bgp-bfd
    policy: Local
    workloads: [web]
  mail_on: n1
  web_on: [n1, n3]
events:
- {event: Maintain, at: 0.0, node: n1, seconds: 14.4}
- {event: Update, at: 16.0, workload: dns, node: n3}
- {event: Update, at: 16.1, workload: web, node: n3}
- {event: Update, at: 16.5, workload: dns, node: n2}
- event: Partition
  at: 16.6
  nodes: [n3]
  seconds: 11.7
