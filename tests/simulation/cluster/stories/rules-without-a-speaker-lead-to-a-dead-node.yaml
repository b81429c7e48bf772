about: A node dies while another has no speaker. That node's rules go on passing packets to the dead one.
seed: 32030
layout:
  nodes: 2
  recommended: true
  ips:
  - host: 82
    mode: bgp-graceful-bfd
    policy: Local
    workloads: [mail]
  - host: 95
    mode: bgp-graceful-bfd
    policy: Local
    workloads: [dns]
  - host: 86
    mode: bgp-graceful-bfd
    policy: Local
    workloads: [web]
    direct: true
  - host: 93
    mode: bgp-graceful-bfd
    policy: Cluster
    workloads: [mail, dns]
  - host: 120
    mode: bgp-graceful-bfd
    policy: Local
    workloads: [dns, web]
  - host: 65
    mode: bgp-bfd
    policy: Local
    workloads: [mail]
  mail_on: n2
  web_on: [n1, n2]
  second_network: [n1, n2]
events:
- {event: ReplaceSpeaker, at: 0.0, node: n1, seconds: 14.3}
- {event: StallSpeaker, at: 5.3, node: n2, seconds: 2.6}
- {event: StopSpeaker, at: 8.3, node: n2, seconds: 3.8}
- {event: Reboot, at: 8.9, node: n2, seconds: 12.1}
