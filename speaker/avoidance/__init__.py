"""Endpoint avoidance: keeps new connections away from the Pods of a failed node until Kubernetes notices the failure.

Node c loses power. Its Pod web-c stays a ready endpoint for up to a minute, so kube-proxy on node a still sends it a third of
the connections to 192.0.2.10:80. The speaker on a sees within seconds that c is silent, and loads a *redirect*: a DNAT rule,
ahead of kube-proxy's rules, that sends new connections for 192.0.2.10:80 only to web-a and web-b. A little later it deletes the
conntrack entries that lead to web-c, so that those clients reconnect. The redirect ends when web-c is back, or kube-proxy
has caught up. Each speaker decides alone and from its caches, so this needs no API server, and nothing from the network.

Start at avoider.py, the state machine, which runner.py drives. Three *planners* compute the redirects (redirects.py), one for
each kind of IP that clients connect to. Two of them follow *fast failover* (speaker/failover/), a separate feature that sets a
dead node's Pods not ready through the API server.

    which nodes to avoid        node_conditions.py, reboots.py, reboot_stages.py
    when a redirect ends        lost_endpoints.py, redirect_expiry.py, old_ip_pings.py, pod_bridges.py
    redirects of external IPs   external_ips.py, service_redirects.py, remaining_endpoints.py
    redirects of cluster IPs    cluster_ips.py, source_nat.py
    redirects of Pod IPs        pod_ips.py, pod_clients.py, relevant_services.py, replacement_pods.py, endpoint_index.py
    which Pods are replaceable  failover_coverage.py, workloads.py, workload_*.py
    from redirects to nftables  avoid_rules.py, kernel.py
    which flows to delete       deletion_schedule.py, stale_pod_flows.py, stale_udp_flows.py, inherited_udp_flows.py
"""
