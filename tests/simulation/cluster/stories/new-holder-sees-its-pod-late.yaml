about: With BGP and direct server return, a node sees its new Pod seconds after the others have given it a share.
seed: 43381
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 65
    mode: bgp-graceful-bfd
    policy: Local
    workloads: [web]
    direct: true
  - host: 69
    mode: layer2
    policy: Cluster
    workloads: [mail]
  - host: 110
    mode: layer2
    policy: Local
    workloads: [mail, dns]
    direct: true
  - host: 105
    mode: bgp-graceful-bfd
    policy: Cluster
    workloads: [dns]
  - host: 102
    mode: bgp-graceful-bfd
    policy: Cluster
    workloads: [mail]
  - host: 66
    mode: bgp-bfd
    policy: Local
    workloads: [web]
    direct: true
  mail_on: n3
  web_on: [n1, n2]
  second_network: [n1, n3]
events:
- {event: StopApi, at: 0.0, seconds: 2.5}
- {event: StallKubeProxy, at: 0.7, node: n2, seconds: 1.9}
- {event: ToggleWebPod, at: 1.6, node: n3}
