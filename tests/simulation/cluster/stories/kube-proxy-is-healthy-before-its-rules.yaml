about: A node that has booted must take no traffic until its kube-proxy's first sync.
sequential: true
seed: 0
layout:
  nodes: 3
  recommended: false
  mail_on: n2
  ips:
  - {host: 65, mode: layer2, policy: Cluster, workloads: [mail]}
  - {host: 100, mode: bgp, policy: Cluster, workloads: [mail]}
events:
- {event: Reboot, node: n1, seconds: 5, gracefully: true, first_sync_s: 12}
