about: A node has withdrawn its route because its link flapped. The other node's speaker crashes, and for 0.4 s there is no route.
fails_with: 'crashed speaker: BGP requests fail'
sequential: true
seed: 8420579
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 65
    mode: bgp
    policy: Local
    workloads: [web]
  mail_on: n3
  web_on: [n1, n2]
events:
- {event: FlapLink, node: n1, times: 8, down_s: 4.2, up_s: 5.4}
- {event: KillSpeaker, node: n2, seconds: 8.7}
