about: With BGP, a Pod terminates while the only other Pod's node has no kube-proxy yet.
seed: 30593
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 65
    mode: bgp-bfd
    policy: Local
    workloads: [web]
  mail_on: n3
  web_on: [n1, n3]
  second_network: [n1, n2, n3]
events:
- {event: StallSpeaker, at: 0.0, node: n3, seconds: 4.9}
- {event: ReplaceSpeaker, at: 2.1, node: n2, seconds: 1.8}
- {event: Update, at: 5.8, workload: web, node: n2}
- {event: Maintain, at: 10.1, node: n2, seconds: 4.7}
- {event: Reboot, at: 12.2, node: n1, seconds: 42.1, kube_proxy_late_s: 17.2}
