about: A node returns from isolation, and takes an IP while its Pods are still marked as not ready.
fails_with: 'layer 2 request fails: the node has no endpoint'
seed: 98
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 90
    mode: layer2
    policy: Local
    workloads: [web]
  mail_on: n3
  web_on: [n1, n3]
events:
- event: Isolate
  at: 0.0
  nodes: [n3]
  seconds: 13.2
