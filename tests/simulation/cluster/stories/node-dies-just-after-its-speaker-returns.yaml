about: One of two nodes loses power just after its speaker was replaced. The survivor takes the IP at once.
seed: 20545
layout:
  nodes: 2
  recommended: true
  ips:
  - host: 67
    mode: layer2
    policy: Local
    workloads: [dns, web]
  mail_on: n1
  web_on: [n1, n2]
events:
- {event: ReplaceSpeaker, at: 0.0, node: n1, seconds: 0.8}
- {event: Reboot, at: 3.7, node: n1, seconds: 20.5}
