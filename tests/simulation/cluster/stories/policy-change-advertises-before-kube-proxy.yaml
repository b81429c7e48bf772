about: A Service changes from Local to Cluster. Nodes advertise it by BGP while their kube-proxy still has the rules for Local.
seed: 69
layout:
  nodes: 3
  recommended: false
  ips:
  - host: 120
    mode: bgp
    policy: Local
    workloads: [web]
  mail_on: n3
  web_on: [n2]
events:
- {event: TogglePolicy, at: 0.0, host: 120}
