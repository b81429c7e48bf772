about: A node that only receives hears that it was declared dead, and announces in vain. It must do so again when it can send.
sequential: true
seed: 9200077
layout:
  nodes: 4
  recommended: false
  ips:
  - host: 99
    mode: layer2
    policy: Local
    workloads: [mail, dns]
  - host: 85
    mode: layer2
    policy: Cluster
    workloads: [mail]
  - host: 82
    mode: layer2
    policy: Local
    workloads: [mail, dns]
  - host: 75
    mode: layer2
    policy: Local
    workloads: [mail, dns]
  - host: 80
    mode: layer2
    policy: Local
    workloads: [web]
  - host: 65
    mode: layer2
    policy: Cluster
    workloads: [ingress]
  mail_on: n4
  web_on: [n1, n3]
  pod_cidr_unused: true
  backends: headless
  control_plane: [n4]
events:
- {event: Pause, node: n1, seconds: 1.4}
- {event: CutOneWay, node: n4, seconds: 7.9, direction: sending}
