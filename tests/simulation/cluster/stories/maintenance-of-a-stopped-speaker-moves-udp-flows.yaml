about: A node whose speaker is stopped goes into maintenance. The others expect it to shut down, and stop forwarding its UDP flows.
fails_with: 'layer 2 connection breaks: reaches a node that does not have it'
seed: 20061
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 119
    mode: layer2
    policy: Cluster
    workloads: [mail]
  mail_on: n2
  web_on: [n1, n3]
events:
- {event: StopSpeaker, at: 0.0, node: n1, seconds: 9.6}
- {event: Maintain, at: 2.4, node: n1, seconds: 7.0}
