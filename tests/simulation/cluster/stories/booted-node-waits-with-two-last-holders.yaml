about: With direct server return, a booted node waits for kube-proxy while it takes the shares of two nodes.
seed: 44155
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 125
    mode: layer2
    policy: Local
    workloads: [mail, dns]
    direct: true
  mail_on: n1
  web_on: [n1]
events:
- {event: ReplaceSpeaker, at: 0.0, node: n1, seconds: 13.4}
- {event: ToggleWebPod, at: 13.6, node: n3}
- {event: Reboot, at: 13.9, node: n1, seconds: 24.0, kube_proxy_late_s: 2.2}
