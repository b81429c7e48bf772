about: With BGP, one of two nodes dies. Only it had Pods of both Services on an IP.
seed: 22754
layout:
  nodes: 2
  recommended: true
  ips:
  - host: 114
    mode: bgp-bfd
    policy: Local
    workloads: [dns, web]
    direct: true
  mail_on: n1
  web_on: [n1]
  second_network: [n1, n2]
events:
- {event: Reboot, at: 0.0, node: n1, seconds: 34.2}
