about: With graceful restart, a speaker is replaced while a Pod on a shared IP is updated. The router keeps a node without an endpoint.
seed: 36
layout:
  nodes: 3
  recommended: false
  ips:
  - host: 92
    mode: bgp-graceful
    policy: Local
    workloads: [mail, dns]
  mail_on: n3
  web_on: [n1]
events:
- {event: Update, at: 2.4, workload: dns, node: n1}
- {event: ReplaceSpeaker, at: 11.2, node: n3, seconds: 3.6}
