about: With BGP and direct server return, a node gets a new connection for its new Pod before its own rules have changed.
seed: 41335
layout:
  nodes: 4
  recommended: true
  ips:
  - host: 101
    mode: bgp
    policy: Cluster
    workloads: [dns]
    direct: true
  - host: 109
    mode: bgp
    policy: Local
    workloads: [dns]
  - host: 106
    mode: bgp
    policy: Local
    workloads: [dns, web]
    direct: true
  - host: 100
    mode: bgp
    policy: Local
    workloads: [mail, dns]
  - host: 121
    mode: bgp
    policy: Local
    workloads: [mail, dns]
    direct: true
  mail_on: n2
  web_on: [n1, n2]
events:
- {event: ToggleDirect, at: 0.0, host: 109}
- {event: CrashPod, at: 10.6, workload: dns, node: n2}
