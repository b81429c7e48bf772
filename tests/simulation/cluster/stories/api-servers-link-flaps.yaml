about: >-
  The link of a node with an API server flaps for more than a minute, so no watch reaches its end. Afterwards, no cache may
  count as stale.
sequential: true
seed: 40687824
layout:
  nodes: 5
  recommended: true
  ips:
  - host: 65
    mode: layer2
    policy: Local
    workloads: [mail]
  mail_on: n5
  web_on: [n4, n5]
  control_plane: [n3, n2, n1]
events:
- {event: FlapLink, node: n1, times: 7, down_s: 3.0, up_s: 9.3}
