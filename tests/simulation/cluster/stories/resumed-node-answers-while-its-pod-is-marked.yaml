about: A node resumes from a pause of two seconds. It answers for the IP while its Pod is still marked as not ready.
seed: 12
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 82
    mode: layer2
    policy: Local
    workloads: [dns]
  mail_on: n2
  web_on: [n2, n3]
events:
- {event: Pause, at: 0.0, node: n1, seconds: 1.9}
