about: A booted node's route returns while another node's speaker is down. That node's old rules find a rehashed connection.
sequential: true
seed: 8310090
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 66
    mode: bgp-graceful
    policy: Cluster
    workloads: [dns]
  mail_on: n3
  web_on: [n1]
  inside_clients: [n2]
  route_failover: true
events:
- {event: PowerOff, node: n3, seconds: 4.8, halt_s: 30}
- {event: StallSpeaker, node: n1, seconds: 3.1}
- {event: KillSpeaker, node: n2, seconds: 19.8}
