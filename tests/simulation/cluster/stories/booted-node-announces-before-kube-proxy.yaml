about: Without kube-proxy's health port, a booted node takes its IP only when a probe through it has passed.
seed: 71
layout:
  nodes: 3
  recommended: false
  ips:
  - host: 77
    mode: layer2
    policy: Local
    workloads: [web]
  mail_on: n3
  web_on: [n1, n3]
  proxy_health_port: false
events:
- {event: ToggleWebPod, at: 0.0, node: n2}
- {event: Reboot, at: 0.2, node: n2, seconds: 5.8, kube_proxy_late_s: 11.2}
