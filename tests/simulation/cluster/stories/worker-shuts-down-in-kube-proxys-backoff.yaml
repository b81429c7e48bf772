about: >-
  A worker shuts down just after an outage of the API server. The speakers see its Pods go at once, and kube-proxy up to two
  minutes later. The redirects must last that long.
seed: 0
layout:
  nodes: 3
  recommended: true
  ips:
  - {host: 65, mode: layer2, policy: Cluster, workloads: [dns]}
  inside_clients: [n1]
events:
- {event: StopApi, seconds: 90}
- {event: PowerOff, at: 95, node: n3, seconds: 150}
