about: A node behind a partition announces an IP last, and then shuts down.
seed: 22169
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 105
    mode: layer2-second
    policy: Cluster
    workloads: [dns]
  mail_on: n1
  web_on: [n2]
  second_network: [n1, n2, n3]
  proxy_health_port: false
events:
- event: Partition
  at: 0.0
  nodes: [n3]
  seconds: 13.7
- {event: Reboot, at: 1.9, node: n3, seconds: 11.0, gracefully: true}
- {event: ReplaceSpeaker, at: 14.1, node: n3, seconds: 12.3}
