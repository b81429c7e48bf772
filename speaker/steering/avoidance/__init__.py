"""Endpoint avoidance: keeps new connections away from the Pods of a failed node until Kubernetes notices the failure.

Node c loses power. Its Pod web-c stays a ready endpoint for up to a minute, so kube-proxy on node a still sends it a third of
the connections to 192.0.2.10:80. The speaker on a sees within seconds that c is silent, and loads a *redirect*: a DNAT rule,
ahead of kube-proxy's rules, that sends new connections for 192.0.2.10:80 only to web-a and web-b. A little later it deletes the
conntrack entries that lead to web-c, so that those clients reconnect. The redirect ends when web-c is back, or kube-proxy
has caught up. Each speaker decides alone and from its caches, so this needs no API server, and nothing from the network.

Start at avoider.py, the state machine, which runner.py drives. Three *planners* compute the redirects (redirects.py), one for
each kind of IP that clients connect to. Two of them follow *fast failover*, a separate feature that sets a dead node's Pods not
ready through the API server.

    nodes/         which nodes to avoid
    service_ips/   the redirects of external IPs and cluster IPs
    ingress/       the redirects of Pod IPs
    replaceable/   which Pods another may replace
    ending/        when a redirect ends
    flows/         which conntrack entries to delete

avoid_rules.py and kernel.py put the redirects into nftables.
"""
