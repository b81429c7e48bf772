about: With direct server return, a speaker returns after 100 s. Its share stays with the other nodes until it has replaced its inherited
  rules.
seed: 20107
layout:
  nodes: 5
  recommended: true
  ips:
  - host: 79
    mode: layer2
    policy: Cluster
    workloads: [mail]
  - host: 112
    mode: layer2
    policy: Local
    workloads: [web]
  - host: 68
    mode: layer2
    policy: Local
    workloads: [web]
    direct: true
  - host: 94
    mode: layer2
    policy: Local
    workloads: [mail, dns]
    direct: true
  - host: 126
    mode: layer2
    policy: Local
    workloads: [dns, web]
  mail_on: n1
  web_on: [n1, n5]
events:
- {event: ReplaceSpeaker, at: 0.0, node: n1, seconds: 103.3}
- {event: CrashPod, at: 46.1, workload: mail, node: n2}
