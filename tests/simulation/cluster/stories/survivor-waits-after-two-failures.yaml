about: One node is isolated while the IP's node loses power. The third node takes over only after 6 s.
seed: 51
layout:
  nodes: 3
  recommended: false
  ips:
  - host: 118
    mode: layer2
    policy: Cluster
    workloads: [mail]
  mail_on: n3
  web_on: [n1, n2]
events:
- event: Isolate
  at: 0.0
  nodes: [n2]
  seconds: 3.2
- {event: Reboot, at: 0.1, node: n1, seconds: 6.7}
