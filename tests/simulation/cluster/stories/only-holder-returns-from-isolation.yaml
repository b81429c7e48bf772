about: With direct server return, the only node that serves a whole shared IP returns from an isolation.
seed: 41326
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 87
    mode: layer2
    policy: Local
    workloads: [dns, web]
  - host: 102
    mode: layer2
    policy: Local
    workloads: [web]
    direct: true
  - host: 68
    mode: layer2
    policy: Local
    workloads: [dns]
    direct: true
  - host: 85
    mode: layer2
    policy: Local
    workloads: [mail, dns]
    direct: true
  - host: 86
    mode: layer2
    policy: Local
    workloads: [dns, web]
  mail_on: n1
  web_on: [n3]
events:
- {event: StallKubeProxy, at: 0.0, node: n1, seconds: 1.6}
- {event: Maintain, at: 0.4, node: n2, seconds: 7.9}
- event: Isolate
  at: 4.8
  nodes: [n1]
  seconds: 9.8
