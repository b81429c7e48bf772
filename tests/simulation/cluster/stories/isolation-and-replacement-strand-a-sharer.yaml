about: With graceful restart, one node is isolated while another's speaker is replaced. The router keeps a node that lacks an endpoint.
seed: 2296
layout:
  nodes: 3
  recommended: false
  ips:
  - host: 104
    mode: bgp-graceful-bfd
    policy: Local
    workloads: [dns, web]
  mail_on: n2
  web_on: [n2]
events:
- event: Isolate
  at: 0.0
  nodes: [n2]
  seconds: 9.4
- {event: ReplaceSpeaker, at: 5.8, node: n1, seconds: 4.2}
