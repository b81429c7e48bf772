about: With direct server return, a Pod crashes and restarts, and kube-proxy on its node lags.
seed: 100
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 111
    mode: layer2
    policy: Local
    workloads: [dns]
    direct: true
  - host: 87
    mode: bgp-graceful
    policy: Local
    workloads: [dns]
    direct: true
  - host: 116
    mode: layer2
    policy: Local
    workloads: [web]
  mail_on: n2
  web_on: [n2, n3]
events:
- {event: ToggleWebPod, at: 0.0, node: n2}
- {event: CrashPod, at: 0.2, workload: dns, node: n2}
