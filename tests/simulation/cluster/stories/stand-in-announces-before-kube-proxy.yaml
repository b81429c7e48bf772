about: A Pod moves to a node whose speaker is being replaced. The IP follows before that node's kube-proxy has the endpoint.
seed: 3062
layout:
  nodes: 4
  recommended: false
  ips:
  - host: 69
    mode: layer2
    policy: Local
    workloads: [mail]
  mail_on: n1
  web_on: [n4]
events:
- {event: ReplaceSpeaker, at: 0.0, node: n2, seconds: 2.8}
- {event: Update, at: 0.5, workload: mail, node: n2}
