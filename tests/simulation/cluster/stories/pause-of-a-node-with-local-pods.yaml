about: A node pauses for 0.6 s. Its kube-proxy would drop the traffic of Pods that were marked meanwhile.
seed: 21872
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 114
    mode: layer2
    policy: Local
    workloads: [mail]
  - host: 106
    mode: layer2
    policy: Local
    workloads: [dns, web]
  - host: 120
    mode: bgp-graceful-bfd
    policy: Local
    workloads: [mail]
    direct: true
  - host: 124
    mode: layer2
    policy: Cluster
    workloads: [mail, dns]
  - host: 72
    mode: bgp-graceful-bfd
    policy: Cluster
    workloads: [dns]
  mail_on: n2
  web_on: [n1, n3]
  second_network: [n2, n3]
events:
- {event: Pause, at: 0.0, node: n3, seconds: 0.6}
- {event: KillController, at: 0.2, seconds: 9.1}
- {event: CrashPod, at: 0.6, workload: mail, node: n3}
