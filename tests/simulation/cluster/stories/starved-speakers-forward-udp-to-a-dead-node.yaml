about: Starved speakers notice a death late, and then still forward UDP to that node for the length of a pause.
fails_with: 'power cut among starved speakers: layer 2 requests fail'
sequential: true
seed: 9200094
layout:
  nodes: 5
  recommended: true
  ips:
  - host: 105
    mode: layer2-second
    policy: Cluster
    workloads: [mail]
  mail_on: n5
  web_on: [n1, n2]
  second_network: [n1, n2, n3, n4, n5]
events:
- {event: StarvedReboot, node: n1, seconds: 8.0, reuses_ips: true, stall_s: 0.5}
