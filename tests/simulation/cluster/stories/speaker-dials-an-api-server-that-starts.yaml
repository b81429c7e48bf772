about: >-
  The only node with a Pod reboots within seconds, so its API server is still an endpoint while it starts. The new speaker's
  request for the BGPPeers goes there, and times out after 3 s. The route comes 0.3 s later than the oracle allows.
fails_with: 'boot with stale endpoints: BGP requests fail'
sequential: true
seed: 40687746
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 112
    mode: bgp-graceful-bfd
    policy: Local
    workloads: [web]
  mail_on: n3
  web_on: [n3]
  control_plane: [n3, n1, n2]
events:
- {event: PowerOff, node: n3, seconds: 5.5, halt_s: 2}
