about: The node dies that leads kube-controller-manager and announces the IP. No EndpointSlice changes for 15 s,
  so the clients of cluster IPs depend on the redirects too.
sequential: true
seed: 0
layout:
  nodes: 3
  recommended: true
  control_plane: [n1, n2, n3]
  watched: n2
  inside_clients: [n3]
  ips:
  - {host: 65, mode: layer2, policy: Local, workloads: [ingress]}
  - {host: 66, mode: layer2, policy: Cluster, workloads: [dns]}
events:
- {event: Reboot, node: n1, seconds: 20}
