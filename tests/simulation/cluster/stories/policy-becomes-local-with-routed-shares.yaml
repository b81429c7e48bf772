about: The Pod's node must keep accepting connections while its kube-proxy still has the rules for Cluster.
sequential: true
seed: 8
layout:
  nodes: 2
  recommended: true
  ips:
  - {host: 117, mode: bgp-graceful-bfd, policy: Cluster, workloads: [mail], direct: true}
events:
- {event: TogglePolicy, host: 117}
