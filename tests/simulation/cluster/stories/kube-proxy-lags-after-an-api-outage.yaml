about: After an outage of the API server, kube-proxy backs off for longer than a node waits for it.
seed: 30141
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 109
    mode: layer2
    policy: Local
    workloads: [mail]
  - host: 106
    mode: layer2
    policy: Local
    workloads: [dns]
  - host: 114
    mode: layer2
    policy: Cluster
    workloads: [dns]
  - host: 108
    mode: layer2
    policy: Local
    workloads: [dns]
    direct: true
  - host: 80
    mode: layer2
    policy: Cluster
    workloads: [mail, dns]
  mail_on: n2
  web_on: [n2, n3]
events:
- {event: Update, at: 0.0, workload: dns, node: n3}
- {event: Pause, at: 1.9, node: n3, seconds: 1.5}
- {event: StopApi, at: 10.3, seconds: 8.1}
