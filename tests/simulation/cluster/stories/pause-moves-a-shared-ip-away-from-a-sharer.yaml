about: A node pauses for under a second. A shared IP moves to a node that serves only one of its Services.
fails_with: 'layer 2 request fails: the node has no endpoint'
seed: 124
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 117
    mode: layer2
    policy: Local
    workloads: [mail, dns]
  mail_on: n3
  web_on: [n1, n3]
events:
- {event: Pause, at: 0.0, node: n3, seconds: 0.9}
