about: The speakers are partitioned during a rolling update. A node advertises a shared IP again, and until after its terminating
  Pod has stopped.
fails_with: 'BGP request fails: sent to a stopped Pod'
seed: 17
layout:
  nodes: 3
  recommended: false
  ips:
  - host: 110
    mode: bgp-bfd
    policy: Local
    workloads: [dns, web]
  mail_on: n1
  web_on: [n1, n3]
events:
- {event: Update, at: 0.0, workload: dns, node: n3}
- event: Partition
  at: 0.6
  nodes: [n3]
  seconds: 11.7
