about: A shared BGP IP returns to a replaced speaker, in a cluster whose proxy has no health port.
seed: 21073
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 66
    mode: bgp
    policy: Local
    workloads: [dns]
  - host: 72
    mode: bgp
    policy: Cluster
    workloads: [mail]
    direct: true
  - host: 110
    mode: bgp
    policy: Cluster
    workloads: [mail]
    direct: true
  - host: 87
    mode: bgp
    policy: Local
    workloads: [mail, dns]
    direct: true
  - host: 76
    mode: bgp
    policy: Local
    workloads: [mail, dns]
  mail_on: n2
  web_on: [n3]
  proxy_health_port: false
events:
- {event: Deselect, at: 0.0, mode: bgp, node: n3, seconds: 2.4}
- {event: RollOutSpeakers, at: 1.8}
- {event: ReplaceSpeaker, at: 3.6, node: n3, seconds: 2.2}
