about: With direct server return, a Pod moves while its node is isolated. The node returns, and sends a connection to the old Pod.
seed: 1403
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 118
    mode: bgp-graceful
    policy: Local
    workloads: [mail]
    direct: true
  mail_on: n3
  web_on: [n3]
events:
- event: Isolate
  at: 0.0
  nodes: [n3]
  seconds: 15.9
- {event: Update, at: 7.7, workload: mail, node: n2}
