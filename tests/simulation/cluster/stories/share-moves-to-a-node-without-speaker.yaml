about: With direct server return, a speaker is away for over a minute, so others take its share. Then the router
  rehashes.
seed: 20
layout:
  nodes: 4
  recommended: true
  ips:
  - host: 108
    mode: bgp-graceful
    policy: Local
    workloads: [web]
    direct: true
  - host: 105
    mode: bgp-graceful
    policy: Local
    workloads: [dns]
    direct: true
  - host: 119
    mode: bgp-graceful
    policy: Cluster
    workloads: [mail, dns]
  - host: 122
    mode: bgp-graceful
    policy: Cluster
    workloads: [dns]
    direct: true
  - host: 71
    mode: bgp-graceful
    policy: Cluster
    workloads: [mail]
    direct: true
  mail_on: n1
  web_on: [n4]
events:
- {event: ReplaceSpeaker, at: 0.0, node: n2, seconds: 70.5}
- {event: ToggleWebPod, at: 63.9, node: n3}
- {event: StallKubeProxy, at: 70.7, node: n2, seconds: 3.0}
- {event: Deselect, at: 73.1, mode: bgp-graceful, node: n3, seconds: 7.6}
