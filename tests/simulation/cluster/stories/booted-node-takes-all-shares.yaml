about: With BGP and direct server return, a node boots, and is the only one that serves a whole shared IP.
seed: 22154
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 66
    mode: bgp-graceful-bfd
    policy: Local
    workloads: [mail, dns]
    direct: true
  mail_on: n1
  web_on: [n3]
  second_network: [n1, n2, n3]
events:
- {event: Reboot, at: 0.0, node: n1, seconds: 48.9, kube_proxy_late_s: 4.2}
- {event: ReplaceSpeaker, at: 1.2, node: n1, seconds: 4.1}
