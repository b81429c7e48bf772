about: The only node with Pods of both Services on a shared IP reboots. It takes the IP back as soon as kube-proxy has synced both IP families.
seed: 64
layout:
  nodes: 3
  recommended: false
  ips:
  - host: 105
    mode: layer2
    policy: Local
    workloads: [dns, web]
  mail_on: n1
  web_on: [n1]
events:
- {event: Reboot, at: 0.0, node: n1, seconds: 3.1, kube_proxy_late_s: 4.1}
