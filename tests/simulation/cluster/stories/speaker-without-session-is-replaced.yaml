about: The router retains no routes of a node without a session, so the other nodes must keep theirs while its speaker restarts.
sequential: true
seed: 0
layout:
  nodes: 3
  recommended: false
  ips:
  - {host: 70, mode: bgp-graceful, policy: Local, workloads: [dns, mail]}
events:
- {event: RefuseSession, mode: bgp-graceful, node: n1, seconds: 40, replaces_speaker: true}
