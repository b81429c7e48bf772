about: A speaker starts after another node has fallen silent. Its node keeps sending traffic to that node's Pod.
seed: 1
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 113
    mode: bgp
    policy: Cluster
    workloads: [dns]
  mail_on: n3
  web_on: [n1, n2]
events:
- {event: ReplaceSpeaker, at: 0.0, node: n3, seconds: 16.0}
- event: Isolate
  at: 14.8
  nodes: [n1]
  seconds: 16.4
