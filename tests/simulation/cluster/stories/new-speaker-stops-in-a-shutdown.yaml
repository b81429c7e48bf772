about: A node with UDP flows shuts down just after its speaker was replaced.
seed: 21420
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 102
    mode: layer2
    policy: Local
    workloads: [web]
  mail_on: n3
  web_on: [n2, n3]
events:
- {event: ReplaceSpeaker, at: 0.0, node: n2, seconds: 9.2}
- {event: Reboot, at: 2.9, node: n2, seconds: 19.5, gracefully: true, kube_proxy_late_s: 4.1}
