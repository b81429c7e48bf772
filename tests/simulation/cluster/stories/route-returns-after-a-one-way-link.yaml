about: With route failover, a node cannot send for some seconds. Its routes return at once, and it resets no connection.
sequential: true
seed: 9200060
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 115
    mode: bgp-graceful
    policy: Local
    workloads: [web]
  - host: 91
    mode: bgp-graceful
    policy: Local
    workloads: [dns]
  mail_on: n2
  web_on: [n2, n3]
  route_failover: true
events:
- {event: CutOneWay, node: n2, seconds: 6.7, direction: sending}
