about: A speaker restarts just after a Pod has moved to its node. The IP goes back to the old Pod, and stays after that has stopped.
seed: 85
layout:
  nodes: 3
  recommended: true
  ips:
  - host: 79
    mode: layer2
    policy: Local
    workloads: [mail]
  mail_on: n2
  web_on: [n3]
events:
- {event: Update, at: 0.0, workload: mail, node: n3}
- {event: StopSpeaker, at: 10.8, node: n3, seconds: 3.4}
