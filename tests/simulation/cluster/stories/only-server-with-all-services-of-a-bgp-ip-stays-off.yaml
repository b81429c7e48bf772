about: The only server alone serves both Services of a BGP IP, and is off for a minute. Its Pod stays ready, but the agent must keep its route.
sequential: true
seed: 5373234
layout:
  nodes: 2
  recommended: false
  ips:
  - host: 117
    mode: bgp-graceful
    policy: Local
    workloads: [mail, dns]
  mail_on: n2
  web_on: [n1, n2]
  control_plane: [n2]
events:
- {event: Reboot, node: n2, seconds: 53.8, reuses_ips: true}
