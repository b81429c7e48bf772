about: The only node that serves a whole shared IP dies, so its DNS Pod is not marked. Only its external IPs avoid it.
sequential: true
seed: 0
layout:
  nodes: 3
  recommended: true
  mail_on: n2
  inside_clients: [n1]
  ips:
  - {host: 65, mode: layer2, policy: Local, workloads: [mail, dns]}
  - {host: 66, mode: layer2, policy: Cluster, workloads: [dns]}
events:
- {event: Reboot, node: n2, seconds: 10}
