about: With direct server return, a node wins an IP at the moment when its late kube-proxy enables steering.
seed: 30058
layout:
  nodes: 2
  recommended: true
  ips:
  - host: 77
    mode: layer2
    policy: Local
    workloads: [dns]
    direct: true
  mail_on: n1
  web_on: [n2]
events:
- {event: Reboot, at: 0.0, node: n2, seconds: 26.5, kube_proxy_late_s: 5.8}
- {event: Update, at: 26.7, workload: dns, node: n2}
- {event: ToggleWebPod, at: 27.4, node: n2}
