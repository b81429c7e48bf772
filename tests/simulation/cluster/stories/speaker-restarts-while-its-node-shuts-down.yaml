about: The speaker is killed while the only node that serves a whole shared IP shuts down.
seed: 21625
layout:
  nodes: 2
  recommended: true
  ips:
  - host: 109
    mode: layer2
    policy: Local
    workloads: [mail, dns]
    direct: true
  mail_on: n2
  web_on: [n2]
events:
- {event: Reboot, at: 0.0, node: n2, seconds: 8.8, gracefully: true, kube_proxy_late_s: 5.4}
- {event: StallKubeProxy, at: 1.0, node: n2, seconds: 2.5}
- {event: KillSpeaker, at: 2.6, node: n2, seconds: 1.2}
