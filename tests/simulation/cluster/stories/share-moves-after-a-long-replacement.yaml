about: With direct server return, a node is deselected just after a long replacement of another node's speaker. A connection breaks.
seed: 20
layout:
  nodes: 4
  recommended: true
  ips:
  - host: 122
    mode: bgp-graceful
    policy: Cluster
    workloads: [dns]
    direct: true
  - host: 71
    mode: bgp-graceful
    policy: Cluster
    workloads: [mail]
    direct: true
  mail_on: n1
  web_on: [n4]
events:
- {event: ReplaceSpeaker, at: 0.0, node: n2, seconds: 70.5}
- {event: StallKubeProxy, at: 70.7, node: n2, seconds: 3.0}
- {event: Deselect, at: 73.1, mode: bgp-graceful, node: n3, seconds: 3.8}
