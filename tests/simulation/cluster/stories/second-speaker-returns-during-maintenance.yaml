about: Two speakers are replaced, and the IP's node goes into maintenance before the second returns.
seed: 20204
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 108
    mode: layer2
    policy: Cluster
    workloads: [dns]
  - host: 111
    mode: layer2
    policy: Cluster
    workloads: [mail]
  - host: 94
    mode: layer2
    policy: Cluster
    workloads: [dns]
  - host: 106
    mode: layer2
    policy: Local
    workloads: [dns]
    direct: true
  - host: 101
    mode: layer2
    policy: Local
    workloads: [mail]
  mail_on: n2
  web_on: [n1, n2]
events:
- {event: StopApi, at: 0.0, seconds: 4.8}
- {event: ReplaceSpeaker, at: 0.4, node: n3, seconds: 5.7}
- {event: ReplaceSpeaker, at: 2.0, node: n1, seconds: 19.6}
- {event: Maintain, at: 4.7, node: n2, seconds: 5.6}
