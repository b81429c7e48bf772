"""Detects a BGP routing policy that prefers some nodes of a segment. No I/O.

Example: node a advertises an IP with localPref 200 and node b with 100, so the user wants a to serve it. Direct server return
treats the nodes of a segment alike, and would forward a share of the connections to b. So such an IP gets no shares.
"""

from __future__ import annotations

from config.eligibility import selecting
from config.model import IPAddress, NodeName
from speaker.bgp.advertising import eligibility
from speaker.bgp.advertising.replacements import router_of
from speaker.steering.forwarding.bgp.inputs import ShareInputs


def policy_conflict(address: IPAddress, inputs: ShareInputs) -> str:
    """Return a message if the nodes of a segment advertise an IP with different BGP attributes; otherwise an empty string."""
    node_by_policy: dict[frozenset[object], NodeName] = {}
    for node in sorted(inputs.cluster.health):
        if not inputs.is_on_segment(node, address.version):
            continue
        if policy := _routing_policy(node, address, inputs):
            node_by_policy.setdefault(policy, node)
    if len(node_by_policy) <= 1:
        return ""
    first, second, *_ = node_by_policy.values()
    return (
        f"{first} and {second} differ in their routers, localPref, asPathPrepend, communities or aggregation, "
        "which shares would override; advertise the IP alike from all nodes of a segment"
    )


def _routing_policy(node: NodeName, address: IPAddress, inputs: ShareInputs) -> frozenset[object]:
    """Return the routers to which a node is configured to advertise an IP, each with the route's attributes."""
    of_pool = eligibility.advertisements_by_pool(inputs.cluster, node).get(inputs.pool, ())
    peers = eligibility.peers_of_node(inputs.cluster, node)
    policy: set[object] = set()
    for service, _ in inputs.examples:
        for advertisement in selecting(of_pool, inputs.pool, service.labels):
            length = advertisement.aggregation_length if address.version == 4 else advertisement.aggregation_length_v6
            attributes = (length, advertisement.local_pref, advertisement.as_path_prepend, advertisement.communities)
            for peer in peers:
                if advertisement.peers is None or peer.name in advertisement.peers:
                    policy.add((router_of(peer), attributes))
    return frozenset(policy)
