"""Node health: whether this node and the others work. Start at monitor.py.

local.py, gateways.py   this node's interfaces
link/                   whether its link flaps or loses packets
service_proxy/          whether its kube-proxy has rules
forwarding_check/       whether another node forwards
preempt_delay/          its wait after a boot
sessions/               the BGP sessions of its previous speaker
reports/                what the speakers tell each other
"""
