about: Fast failover moves the IP in a pause of 2 s, and the open connections survive.
sequential: true
seed: 0
layout:
  nodes: 3
  recommended: true
  ips:
  - {host: 65, mode: layer2, policy: Local, workloads: [web]}
events:
- {event: Pause, node: n1, seconds: 2}
