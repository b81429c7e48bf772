about: The only Pod crashes just before the API server stops. Requests fail until kube-proxy watches again, which no speaker can shorten.
seed: 160
layout:
  nodes: 2
  recommended: true
  ips:
  - host: 99
    mode: bgp-bfd
    policy: Cluster
    workloads: [mail, dns]
    direct: true
  mail_on: n1
  web_on: [n1, n2]
events:
- {event: StopSpeaker, at: 0.0, node: n1, seconds: 1.2}
- {event: StallKubeProxy, at: 0.1, node: n1, seconds: 2.7}
- {event: CrashPod, at: 0.6, workload: mail, node: n1}
- {event: StopApi, at: 2.6, seconds: 8.1}
