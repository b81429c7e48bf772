about: >-
  A node dies that alone has Pods of both Services on a shared Local IP. It has no interface for that IP, so it was not the
  announcer. Its DNS Pod is not spared, and cluster IPs do not wait for Kubernetes.
sequential: true
seed: 672403831
layout:
  nodes: 4
  recommended: true
  ips:
  - host: 94
    mode: layer2-second
    policy: Local
    workloads: [dns, web]
  mail_on: n4
  web_on: [n2, n4]
  second_network: [n1, n4]
  inside_clients: [n4]
events:
- {event: ToggleWebPod, node: n4}
- {event: PowerOff, node: n2, seconds: 29.9, halt_s: 2}
