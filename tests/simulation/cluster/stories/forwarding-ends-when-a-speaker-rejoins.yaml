about: A restarted speaker rejoins. The others stop forwarding the connections that its node still has.
seed: 3109
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 79
    mode: layer2
    policy: Local
    workloads: [mail, dns]
  mail_on: n3
  web_on: [n1]
events:
- {event: StopSpeaker, at: 0.0, node: n2, seconds: 1.6}
