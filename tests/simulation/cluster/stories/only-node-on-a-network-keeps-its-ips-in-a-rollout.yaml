about: The speaker is replaced on the only node that is on a second network, so its kernel must answer there.
seed: 45638
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 93
    mode: bgp-graceful
    policy: Local
    workloads: [mail]
  - host: 108
    mode: bgp-graceful
    policy: Local
    workloads: [mail, dns]
  - host: 120
    mode: layer2-second
    policy: Cluster
    workloads: [mail]
  - host: 119
    mode: layer2-second
    policy: Local
    workloads: [dns]
  - host: 77
    mode: bgp-graceful
    policy: Local
    workloads: [web]
  mail_on: n3
  web_on: [n1, n3]
  second_network: [n3]
events:
- {event: RollOutSpeakers, at: 0.0}
- {event: StallKubeProxy, at: 0.2, node: n1, seconds: 2.3}
