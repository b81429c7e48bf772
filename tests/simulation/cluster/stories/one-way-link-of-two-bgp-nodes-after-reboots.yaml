about: One of two nodes cannot send, after both have rebooted. New UDP flows of its share fail for 4.9 s, and not 4.5.
fails_with: 'one-way link: BGP requests fail'
sequential: true
seed: 7100124
layout:
  nodes: 2
  recommended: true
  ips:
  - host: 84
    mode: bgp
    policy: Local
    workloads: [mail, dns]
  - host: 124
    mode: bgp
    policy: Local
    workloads: [web]
  - host: 85
    mode: bgp
    policy: Local
    workloads: [dns]
    direct: true
  - host: 116
    mode: bgp
    policy: Cluster
    workloads: [mail]
  - host: 106
    mode: bgp
    policy: Local
    workloads: [mail, dns]
  mail_on: n2
  web_on: [n1, n2]
  inside_clients: [n2]
  route_failover: true
events:
- {event: PowerOff, node: n2, seconds: 31.9, kube_proxy_late_s: 10.3, first_sync_s: 13.8, halt_s: 10}
- {event: PowerOff, node: n2, seconds: 10.1, kube_proxy_late_s: 19.9, halt_s: 90}
- {event: PowerOff, node: n1, seconds: 58.8, kube_proxy_late_s: 2.0, first_sync_s: 5.7, reuses_ips: true, halt_s: 10}
- {event: CutOneWay, node: n2, seconds: 5.5, direction: sending}
