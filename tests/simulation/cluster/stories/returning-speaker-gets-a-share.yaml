about: With direct server return, a speaker returns to the only node that serves a whole shared IP.
seed: 21496
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 98
    mode: bgp-bfd
    policy: Local
    workloads: [dns, web]
    direct: true
  mail_on: n3
  web_on: [n3]
events:
- {event: StallSpeaker, at: 0.0, node: n3, seconds: 7.9}
- {event: Update, at: 0.1, workload: dns, node: n3}
- {event: ReplaceSpeaker, at: 0.7, node: n3, seconds: 2.6}
