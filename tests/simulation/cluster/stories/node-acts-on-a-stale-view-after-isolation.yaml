about: A node returns from isolation, and answers for the IP although its Pod has stopped meanwhile.
seed: 28
layout:
  nodes: 2
  recommended: false
  ips:
  - host: 113
    mode: layer2
    policy: Local
    workloads: [dns]
  mail_on: n1
  web_on: [n1]
events:
- {event: Update, at: 0.0, workload: dns, node: n1}
- event: Isolate
  at: 5.3
  nodes: [n2]
  seconds: 13.9
