about: With direct server return, a node dies while its speaker is away, so its death is found slowly.
seed: 22301
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 83
    mode: bgp-bfd
    policy: Cluster
    workloads: [mail, dns]
    direct: true
  mail_on: n1
  web_on: [n1, n2]
events:
- {event: ReplaceSpeaker, at: 0.0, node: n3, seconds: 15.3}
- {event: Reboot, at: 9.9, node: n3, seconds: 14.4}
