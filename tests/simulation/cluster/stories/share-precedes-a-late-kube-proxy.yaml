about: A booted node gets a share just as its late kube-proxy starts, and fails no request.
sequential: true
seed: 5373361
layout:
  nodes: 2
  recommended: true
  ips:
  - host: 66
    mode: layer2
    policy: Cluster
    workloads: [dns]
  - host: 107
    mode: layer2
    policy: Local
    workloads: [mail, dns]
    direct: true
  - host: 120
    mode: layer2
    policy: Cluster
    workloads: [mail]
  mail_on: n1
  web_on: [n1]
events:
- {event: Reboot, node: n2, seconds: 9.6, kube_proxy_late_s: 13.6, first_sync_s: 5.5}
