about: An IP moves twice within 0.1 s. The node in between has only waited for its kube-proxy.
seed: 30331
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 75
    mode: layer2
    policy: Cluster
    workloads: [mail]
  - host: 100
    mode: layer2
    policy: Local
    workloads: [web]
  - host: 84
    mode: layer2
    policy: Local
    workloads: [dns]
  - host: 104
    mode: layer2
    policy: Cluster
    workloads: [mail]
  - host: 79
    mode: layer2
    policy: Local
    workloads: [mail]
  mail_on: n3
  web_on: [n1, n2]
events:
- {event: ToggleDirect, at: 0.0, host: 84}
- {event: TogglePolicy, at: 10.2, host: 79}
- {event: Maintain, at: 10.3, node: n2, seconds: 2.0}
