about: With BGP and direct server return, a booted node is the only one with a Pod of one Service on a shared IP.
seed: 43743
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 120
    mode: bgp-graceful
    policy: Local
    workloads: [mail, dns]
    direct: true
  mail_on: n1
  web_on: [n2, n3]
events:
- {event: Update, at: 0.0, workload: mail, node: n1}
- {event: Reboot, at: 3.9, node: n1, seconds: 10.5, kube_proxy_late_s: 11.8}
- {event: ReplaceSpeaker, at: 14.7, node: n1, seconds: 9.8}
