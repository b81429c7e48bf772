about: A starting speaker waits for the answer of a speaker that was killed, and then wins an IP.
seed: 21781
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 99
    mode: layer2
    policy: Cluster
    workloads: [mail]
  - host: 122
    mode: bgp-bfd
    policy: Local
    workloads: [dns, web]
  - host: 92
    mode: layer2
    policy: Cluster
    workloads: [mail]
  - host: 111
    mode: layer2
    policy: Local
    workloads: [web]
  - host: 95
    mode: layer2
    policy: Local
    workloads: [mail]
    direct: true
  mail_on: n2
  web_on: [n1, n3]
events:
- {event: ReplaceSpeaker, at: 0.0, node: n1, seconds: 1.0}
- {event: StallWatches, at: 0.5, node: n2, seconds: 2.5}
- {event: Update, at: 0.7, workload: web, node: n1}
- {event: KillSpeaker, at: 1.2, node: n2, seconds: 6.0}
