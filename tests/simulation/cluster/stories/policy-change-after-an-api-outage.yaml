about: A Service changes from Local to Cluster soon after an outage of the API server. Nodes advertise it before their kube-proxy
  watches again.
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
- {event: StopApi, at: 0, seconds: 8}
- {event: TogglePolicy, at: 14, host: 120}
