about: In each rolling update, the IP and the route leave the old node only when the new node's kube-proxy serves.
sequential: true
seed: 0
layout:
  nodes: 3
  recommended: false
  ips:
  - {host: 65, mode: layer2, policy: Local, workloads: [mail]}
  - {host: 100, mode: bgp, policy: Local, workloads: [mail]}
events:
- {event: Update, workload: mail, node: n2}
- {event: Update, workload: mail, node: n1}
- {event: Update, workload: mail, node: n3}
- {event: Update, workload: mail, node: n1}
