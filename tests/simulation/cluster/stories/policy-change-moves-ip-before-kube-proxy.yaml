about: A Service changes from Local to Cluster. Its IP moves to a node whose kube-proxy still has the rules for Local.
seed: 445
layout:
  nodes: 3
  recommended: false
  ips:
  - host: 117
    mode: layer2
    policy: Local
    workloads: [mail]
  mail_on: n2
  web_on: [n1, n2]
events:
- {event: TogglePolicy, at: 0.0, host: 117}
