"""Which nodes may advertise a Service, and to which routers. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import lru_cache
from itertools import combinations
from operator import attrgetter

from config.eligibility import selecting
from config.model import BgpAdvertisement, NodeName, Peer, PeerName, PoolName
from config.selectors import selects
from speaker.decide import election
from speaker.decide.election import Ineligible
from speaker.decide.reason import Reason
from speaker.decide.world import Cluster, Node, Service


def applicable_advertisements(service: Service, cluster: Cluster, node: NodeName) -> tuple[BgpAdvertisement, ...] | Ineligible:
    """Return the BGPAdvertisements that apply to a Service on a node, sorted by name.

    If the node may not advertise the Service, return the first reason why. The checks are in MetalLB's order.
    """
    advertisements = _matching_advertisements(service, cluster, node)
    if isinstance(advertisements, Ineligible):
        return advertisements

    node_check = election.check_node(_node_or_blank(cluster, node), cluster)
    # A node in maintenance keeps a Service that would otherwise go down (decide/maintenance.py).
    if isinstance(node_check, Ineligible) and node not in service.kept_by:
        return node_check
    service_check = election.check_service(service, node, election.node_ips(service, cluster))
    if isinstance(service_check, Ineligible):
        return service_check
    if not service.ready:
        detail = f"none of the endpoints of {service.key} is ready"
        return Ineligible(Reason.NO_READY_ENDPOINT, detail)
    # If Services with different Pods share an IP, only the nodes that serve most of them advertise it.
    # sharing.py has put the other nodes into this set.
    if node in service.nodes_without_sharers:
        detail = f"another node serves more or older Services on the IP of {service.key}"
        return Ineligible(Reason.SHARERS_DISAGREE, detail)
    return advertisements


def _node_or_blank(cluster: Cluster, name: NodeName) -> Node:
    """Return the Node; an unknown one counts as a Node without labels."""
    return cluster.nodes.get(name, Node(name))


def _matching_advertisements(service: Service, cluster: Cluster, node: NodeName) -> tuple[BgpAdvertisement, ...] | Ineligible:
    """Return the BGPAdvertisements that select the pool, node and Service, unless two conflict."""
    pool = election.pool_for(service, cluster)
    if isinstance(pool, Ineligible):
        return pool
    for_node = advertisements_by_pool(cluster, node).get(pool, ())
    if not for_node:
        detail = f"no BGPAdvertisement for pool {pool} includes node {node}"
        return Ineligible(Reason.NO_MATCHING_BGP_ADVERTISEMENT, detail)
    for_service = selecting(for_node, pool, service.labels)
    if not for_service:
        listed = ", ".join(advertisement.name for advertisement in for_node)
        detail = f"the serviceSelectors of {listed} do not match {service.key}"
        return Ineligible(Reason.NO_MATCHING_BGP_ADVERTISEMENT, detail)
    policies = {(advertisement.local_pref, advertisement.as_path_prepend) for advertisement in for_service}
    if len(policies) > 1:
        names = frozenset(advertisement.name for advertisement in for_service)
        if conflict := _first_conflict(cluster, names, _ip_versions(pool, service, cluster)):
            return Ineligible(Reason.CONFLICTING_LOCAL_PREF, conflict)
    return for_service


@lru_cache(maxsize=16)  # Most Services have the same advertisements, and there are many pairs of them.
def _first_conflict(cluster: Cluster, names: frozenset[str], ip_versions: frozenset[int]) -> str:
    named = [advertisement for advertisement in cluster.config.bgp_advertisements if advertisement.name in names]
    for first, second in combinations(sorted(named, key=attrgetter("name")), 2):
        if conflict := _conflict(first, second, ip_versions):
            return conflict
    return ""


# A Cluster is an immutable snapshot that hashes by identity, so it is a cheap cache key.
# The cache has room for several nodes, because replacements.py also asks about other nodes.
@lru_cache(maxsize=16)
def advertisements_by_pool(cluster: Cluster, node: NodeName) -> Mapping[PoolName, tuple[BgpAdvertisement, ...]]:
    """Return the BGPAdvertisements of each pool that select a node, sorted by name."""
    labels = _node_or_blank(cluster, node).labels
    by_pool: dict[PoolName, tuple[BgpAdvertisement, ...]] = {}
    for advertisement in sorted(cluster.config.bgp_advertisements, key=attrgetter("name")):
        if selects(advertisement.node_selectors, labels):
            for pool in advertisement.pools:
                by_pool[pool] = (*by_pool.get(pool, ()), advertisement)
    return by_pool


def _ip_versions(pool: PoolName, service: Service, cluster: Cluster) -> frozenset[int]:
    """Return the IP versions of a pool, or of the Service if the pool is currently invalid."""
    valid_pool = cluster.config.pools.get(pool)
    if valid_pool is None:
        return frozenset(address.version for address in service.addresses)
    return frozenset(ip_range.first.version for ip_range in valid_pool.ranges)


def _conflict(first: BgpAdvertisement, second: BgpAdvertisement, ip_versions: frozenset[int]) -> str:
    """Describe how two advertisements contradict each other; empty if they do not.

    They can do so only if they send the same prefix to the same peer.
    """
    if first.peers is not None and second.peers is not None and first.peers.isdisjoint(second.peers):
        return ""
    same_v4_prefix = 4 in ip_versions and first.aggregation_length == second.aggregation_length
    same_v6_prefix = 6 in ip_versions and first.aggregation_length_v6 == second.aggregation_length_v6
    if not same_v4_prefix and not same_v6_prefix:
        return ""
    for field, first_value, second_value in (
        ("localPref", first.local_pref, second.local_pref),
        ("asPathPrepend", first.as_path_prepend, second.as_path_prepend),
    ):
        if first_value != second_value:
            return f"BGPAdvertisement {first.name} sets {field} {first_value}, but {second.name} sets {second_value}"
    return ""


def listed_peers(service: Service, cluster: Cluster, node: NodeName) -> list[Peer]:
    """Return the BGPPeers to which a node may advertise a Service."""
    advertisements = applicable_advertisements(service, cluster, node)
    if isinstance(advertisements, Ineligible):
        return []
    return [peer for peer in peers_of_node(cluster, node) if includes_peer(advertisements, peer.name)]


def includes_peer(advertisements: Iterable[BgpAdvertisement], peer: PeerName) -> bool:
    """Return whether any of the advertisements is for this peer."""
    for advertisement in advertisements:
        if advertisement.peers is None:  # No list means all peers.
            return True
        if peer in advertisement.peers:
            return True
    return False


def peers_of_node(cluster: Cluster, node: NodeName) -> tuple[Peer, ...]:
    """Return the BGPPeers whose nodeSelectors match a node."""
    known = _peers_by_node(cluster)
    if node not in known:
        labels = _node_or_blank(cluster, node).labels
        known[node] = tuple(peer for peer in cluster.config.all_peers if selects(peer.node_selectors, labels))
    return known[node]


@lru_cache(maxsize=4)
def _peers_by_node(_cluster: Cluster) -> dict[NodeName, tuple[Peer, ...]]:
    """Return one snapshot's cache for peers_of_node(), whose search is slow if each node has its own BGPPeer."""
    return {}
