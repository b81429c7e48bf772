about: The router retains the routes of a node whose speaker is being replaced for longer than the node keeps its steering rules.
seed: 33
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 83
    mode: bgp-graceful-bfd
    policy: Cluster
    workloads: [dns]
    direct: true
  mail_on: n1
  web_on: [n1, n3]
events:
- {event: ReplaceSpeaker, at: 0.0, node: n1, seconds: 119.0}
