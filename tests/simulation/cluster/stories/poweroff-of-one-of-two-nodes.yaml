about: The only node that advertises a shared IP is shut down without telling Kubernetes. The other must advertise at once.
sequential: true
seed: 0
layout:
  nodes: 2
  recommended: false
  ips:
  - {host: 70, mode: bgp-bfd, policy: Local, workloads: [dns, mail]}
events:
- {event: PowerOff, node: n1, seconds: 10}
