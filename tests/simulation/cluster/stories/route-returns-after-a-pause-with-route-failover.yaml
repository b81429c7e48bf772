about: With route failover, a node pauses soon after another has rebooted. Its route must not return before its rules are current.
sequential: true
seed: 7200209
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 95
    mode: bgp
    policy: Local
    workloads: [dns]
  - host: 118
    mode: layer2
    policy: Local
    workloads: [dns]
  - host: 110
    mode: layer2
    policy: Local
    workloads: [dns]
  - host: 74
    mode: bgp
    policy: Local
    workloads: [web]
  - host: 78
    mode: bgp
    policy: Cluster
    workloads: [mail]
    direct: true
  mail_on: n3
  web_on: [n1]
  route_failover: true
events:
- {event: CrashPod, workload: dns, node: n3}
- {event: PowerOff, node: n3, seconds: 18.6, halt_s: 2}
- {event: StallSpeaker, node: n3, seconds: 4.9}
- {event: Pause, node: n1, seconds: 1.3}
