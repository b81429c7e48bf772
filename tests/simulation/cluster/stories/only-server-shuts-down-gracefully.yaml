about: The only server stops before its Pods have left the EndpointSlices. The basic install then uses them until it is back.
sequential: true
seed: 5373158
layout:
  nodes: 2
  recommended: false
  ips:
  - host: 117
    mode: layer2
    policy: Cluster
    workloads: [dns]
  mail_on: n1
  web_on: [n1, n2]
  control_plane: [n1]
events:
- {event: Reboot, node: n1, seconds: 8.9, reuses_ips: true, gracefully: true}
