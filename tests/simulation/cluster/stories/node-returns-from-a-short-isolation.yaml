about: A node with Pods of a Local Service returns from a short isolation.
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
