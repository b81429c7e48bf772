about: In a rolling update, a packet's second hop between shares ends at a node whose kube-proxy lacks the new Pod. One request fails.
fails_with: 'planned work: BGP requests fail'
sequential: true
seed: 9700308
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 119
    mode: bgp-bfd
    policy: Local
    workloads: [mail]
    direct: true
  - host: 71
    mode: bgp-bfd
    policy: Local
    workloads: [dns, web]
  - host: 102
    mode: bgp-bfd
    policy: Local
    workloads: [web]
  - host: 116
    mode: bgp-bfd
    policy: Local
    workloads: [dns]
  - host: 126
    mode: bgp-bfd
    policy: Local
    workloads: [mail, dns]
  - host: 65
    mode: bgp-bfd
    policy: Local
    workloads: [ingress]
  mail_on: n3
  web_on: [n1]
  backends: StatefulSet
  control_plane: [n1]
  route_failover: true
events:
- {event: Reboot, node: n1, seconds: 43.0, kube_proxy_late_s: 4.2, reuses_ips: true}
- {event: Update, workload: dns, node: n3}
