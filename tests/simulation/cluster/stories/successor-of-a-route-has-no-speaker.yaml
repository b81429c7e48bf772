about: With BGP, a shared IP should move to a node whose speaker is away for longer than a handover.
seed: 30626
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 74
    mode: bgp
    policy: Local
    workloads: [dns, web]
  - host: 69
    mode: bgp
    policy: Local
    workloads: [web]
  - host: 98
    mode: bgp
    policy: Cluster
    workloads: [mail, dns]
  - host: 116
    mode: bgp
    policy: Local
    workloads: [mail]
    direct: true
  - host: 82
    mode: bgp
    policy: Local
    workloads: [web]
    direct: true
  - host: 65
    mode: bgp-graceful
    policy: Local
    workloads: [dns, web]
  mail_on: n1
  web_on: [n1, n3]
  second_network: [n1, n2, n3]
events:
- {event: Update, at: 0.0, workload: web, node: n3}
- {event: ReplaceSpeaker, at: 5.7, node: n3, seconds: 74.0}
