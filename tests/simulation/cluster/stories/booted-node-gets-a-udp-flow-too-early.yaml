about: With direct server return, a booted node gets a new UDP flow just before it has rules for its new Pod.
seed: 41563
layout:
  nodes: 4
  recommended: true
  ips:
  - host: 69
    mode: layer2-second
    policy: Local
    workloads: [web]
    direct: true
  - host: 92
    mode: layer2-second
    policy: Local
    workloads: [mail]
  - host: 94
    mode: layer2-second
    policy: Local
    workloads: [web]
  - host: 112
    mode: layer2-second
    policy: Local
    workloads: [mail]
    direct: true
  - host: 81
    mode: layer2-second
    policy: Local
    workloads: [dns]
    direct: true
  mail_on: n2
  web_on: [n1, n4]
  second_network: [n1, n2, n3, n4]
events:
- {event: Maintain, at: 0.0, node: n2, seconds: 15.6}
- {event: StopApi, at: 10.6, seconds: 4.7}
- {event: Reboot, at: 15.6, node: n3, seconds: 13.4, gracefully: true}
- {event: CrashPod, at: 16.8, workload: mail, node: n2}
- {event: TogglePolicy, at: 16.8, host: 69}
