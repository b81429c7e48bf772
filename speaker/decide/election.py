"""The layer 2 election: which nodes may announce a Service, why the others may not, and which one wins.

An election has three steps:

1. match_advertisements() finds the L2Advertisements that apply to the Service.
2. eligible_nodes() finds the nodes that may announce it, by the rules in config/eligibility.py.
3. elect() ranks them. The hash is MetalLB's, so both kinds of speakers can share a cluster.

plan.decide() drives these steps, and adds the rules for shared IPs, node health and election modes.

Speakers do not coordinate. Each runs this on the same inputs and must get the same result, or one
IP would have two MAC addresses. So nothing here uses a clock, randomness, set iteration order or
local state. plan.decide() considers this node's interfaces afterwards.

BGP has no election, and uses only the eligibility checks.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from hashlib import sha256
from heapq import nsmallest
from ipaddress import IPv6Address

import msgspec

from config import node_addresses
from config.eligibility import Obstacle, node_obstacle, selecting, service_obstacle
from config.model import EXCLUDE_LABEL, IPAddress, L2Advertisement, NodeName, PoolName
from config.selectors import matches, selects
from speaker.decide.reason import Reason
from speaker.decide.world import Cluster, Node, Service, TrafficPolicy, World


class Eligible(msgspec.Struct, frozen=True):
    """The node may announce the Service."""


class Ineligible(msgspec.Struct, frozen=True):
    """The node, or every node, may not announce the Service. `detail` explains the specific case."""

    reason: Reason
    detail: str


Verdict = Eligible | Ineligible
ELIGIBLE = Eligible()


class Match(msgspec.Struct, frozen=True):
    """A Service's pool, and the L2Advertisements that select both the pool and the Service."""

    pool: PoolName
    advertisements: tuple[L2Advertisement, ...]
    node_ips: Mapping[IPAddress, NodeName]
    """Those of the Service's IPs that are also a Node's own address, each with that Node."""


class ClusterIndex(msgspec.Struct, frozen=True):
    """Precomputed lookups about nodes and L2Advertisements, which the elections of all Services share."""

    verdicts: Mapping[NodeName, Verdict]
    """Whether each Node and each memberlist member may announce anything at all."""

    candidates: tuple[NodeName, ...]
    """The eligible nodes of `verdicts`, sorted by name."""

    advertisements: Mapping[PoolName, tuple[L2Advertisement, ...]]
    """The advertisements that select each pool."""

    selected_nodes: Mapping[str, frozenset[NodeName]]
    """By advertisement name: the Nodes that its nodeSelectors match."""

    scores: Mapping[str, Mapping[NodeName, int]]
    """By advertisement name: the nodes that it prefers, each with the sum of its preference weights."""

    node_ips: Mapping[IPAddress, NodeName]
    """The Nodes' own addresses, each with its Node."""

    in_maintenance: frozenset[NodeName]
    """The nodes that would be candidates if lbctl had not excluded them."""


# What all elections share


# A Cluster is compared by identity. Callers use the current and the previous one.
@lru_cache(maxsize=4)
def cluster_index(cluster: Cluster) -> ClusterIndex:
    """Return the precomputed lookups about a cluster's nodes and L2Advertisements. The result is cached."""
    members = cluster.members or frozenset()
    names = sorted(members.union(cluster.nodes))
    verdicts = {name: _node_verdict(name, cluster) for name in names}

    by_pool: dict[PoolName, tuple[L2Advertisement, ...]] = {}
    selected_nodes = {}
    preference_scores = {}
    for advertisement in cluster.config.l2_advertisements:
        for pool in sorted(advertisement.pools):
            by_pool[pool] = (*by_pool.get(pool, ()), advertisement)
        selected = _selected_nodes(advertisement, cluster.nodes)
        selected_nodes[advertisement.name] = selected
        preference_scores[advertisement.name] = _preference_scores(advertisement, selected, cluster.nodes)

    in_maintenance = set()
    for name, node in cluster.nodes.items():
        if _is_maintenance_the_only_obstacle(node, verdicts[name]):
            in_maintenance.add(name)

    return ClusterIndex(
        verdicts=verdicts,
        candidates=tuple(name for name in names if verdicts[name] is ELIGIBLE),
        advertisements=by_pool,
        selected_nodes=selected_nodes,
        scores=preference_scores,
        node_ips=node_addresses.owners((node.name, node.addresses) for node in cluster.nodes.values()),
        in_maintenance=frozenset(in_maintenance),
    )


def _is_maintenance_the_only_obstacle(node: Node, verdict: Verdict) -> bool:
    excluded = isinstance(verdict, Ineligible) and verdict.reason is Reason.NODE_EXCLUDED
    # A verdict names only the first obstacle, so NODE_EXCLUDED can hide an unavailable network.
    return excluded and node.maintenance and not node.network_unavailable


def _node_verdict(name: NodeName, cluster: Cluster) -> Verdict:
    if cluster.members is not None and name not in cluster.members:
        return Ineligible(Reason.SPEAKER_DOWN, f"{name} is not a memberlist member")
    node = cluster.nodes.get(name)
    if node is None:
        return Ineligible(Reason.NODE_UNKNOWN, f"{name} is a memberlist member, but there is no Node {name}")
    return check_node(node, cluster)


def check_node(node: Node, cluster: Cluster) -> Verdict:
    """Return whether a Node may take part in load balancing at all."""
    obstacle = node_obstacle(
        has_exclude_label=node.excluded,
        honour_exclude_label=cluster.honour_exclude_label,
        network_unavailable=node.network_unavailable,
    )
    if obstacle is Obstacle.EXCLUDED:
        return Ineligible(Reason.NODE_EXCLUDED, f"{node.name} has the label {EXCLUDE_LABEL}")
    if obstacle is Obstacle.NETWORK_UNAVAILABLE:
        return Ineligible(Reason.NODE_NETWORK_UNAVAILABLE, f"{node.name} has the condition NetworkUnavailable")
    return ELIGIBLE


def _selected_nodes(advertisement: L2Advertisement, nodes: Mapping[NodeName, Node]) -> frozenset[NodeName]:
    return frozenset(name for name, node in nodes.items() if selects(advertisement.node_selectors, node.labels))


def _preference_scores(
    advertisement: L2Advertisement, selected: frozenset[NodeName], nodes: Mapping[NodeName, Node]
) -> Mapping[NodeName, int]:
    """Sum the preference weights of each node that the advertisement selects."""
    scores: dict[NodeName, int] = {}
    for preference in advertisement.preferences:
        for name in sorted(selected):
            if matches(preference.selector, nodes[name].labels):
                scores[name] = scores.get(name, 0) + preference.weight
    return scores


# Step 1: the advertisements


def match_advertisements(service: Service, cluster: Cluster) -> Match | Ineligible:
    """Return the L2Advertisements that apply to a Service, or why no node may announce it."""
    pool = pool_for(service, cluster)
    if isinstance(pool, Ineligible):
        return pool
    if not service.ready:
        return Ineligible(Reason.NO_READY_ENDPOINT, f"none of the endpoints of {service.key} is ready")
    pool_advertisements = cluster_index(cluster).advertisements.get(pool, ())
    selected = selecting(pool_advertisements, pool, service.labels)
    if service.may_share:
        # Announcing a shared IP would also expose the Services that a selector leaves out.
        for advertisement in selected:
            if advertisement.service_selectors:
                detail = f"L2Advertisement {advertisement.name} has serviceSelectors"
                return Ineligible(Reason.SHARED_WITH_SERVICE_SELECTOR, detail)
    if not selected:
        return Ineligible(Reason.NO_MATCHING_ADVERTISEMENT, f"no L2Advertisement selects pool {pool} and {service.key}")
    return Match(pool, selected, node_ips(service, cluster))


def pool_for(service: Service, cluster: Cluster) -> PoolName | Ineligible:
    """Return the pool that contains the Service's IPs, or why there is none."""
    if service.invalid_ingress:
        return Ineligible(Reason.INVALID_ADDRESS, f"status.loadBalancer.ingress contains {service.invalid_ingress!r}")
    if not service.addresses:
        return Ineligible(Reason.NO_ADDRESS, "status.loadBalancer.ingress is empty")
    pool = cluster.config.pool_of(service.addresses)
    if pool is not None:
        return pool.name
    # A mistake in a pool must not take its Services offline, so a pool that is invalid still counts.
    if service.allocated_from is not None and service.allocated_from in cluster.config.broken_pools:
        return service.allocated_from
    # When one of its ranges changes, the other IP of a dual-stack Service stays valid.
    own_pool = cluster.config.pools.get(service.allocated_from) if service.allocated_from else None
    if own_pool is not None and any(address in own_pool for address in service.addresses):
        return own_pool.name
    addresses = ", ".join(str(address) for address in service.addresses)
    return Ineligible(Reason.ADDRESS_IN_NO_POOL, f"no IPAddressPool contains {addresses}")


def selecting_node(advertisements: Iterable[L2Advertisement], node: NodeName, cluster: Cluster) -> list[L2Advertisement]:
    """Return those of the advertisements whose nodeSelectors match a node."""
    selected_nodes = cluster_index(cluster).selected_nodes
    return [advertisement for advertisement in advertisements if node in selected_nodes[advertisement.name]]


def valid_addresses(service: Service, cluster: Cluster) -> tuple[IPAddress, ...]:
    """Return a Service's IPs that are still in its pool. An edit of the pool may have removed one of a dual-stack pair."""
    if len(service.addresses) == 1 or service.allocated_from not in cluster.config.pools:
        return service.addresses
    assert service.allocated_from is not None
    pool = cluster.config.pools[service.allocated_from]
    inside = tuple(address for address in service.addresses if address in pool)
    return inside or service.addresses  # With neither, both are in another pool.


def node_ips(service: Service, cluster: Cluster) -> Mapping[IPAddress, NodeName]:
    """Return the Service's IPs that are also a Node's own address, each with that Node."""
    node_by_ip = cluster_index(cluster).node_ips
    return {address: node_by_ip[address] for address in service.addresses if address in node_by_ip}


# Step 2: the eligible nodes


def eligible_nodes(match: Match, service: Service, cluster: Cluster) -> tuple[NodeName, ...]:
    """Return the nodes that may announce a Service, sorted by name, ignoring other Services that share the IP."""
    # Start from the nodes that could be eligible. The last line checks each of them in full.
    nodes: Sequence[NodeName]
    if service.kept_by:  # Only nodes in maintenance can serve it.
        nodes = sorted(service.kept_by)
    elif service.policy is TrafficPolicy.LOCAL:
        nodes = sorted(service.ready_nodes)
    else:
        advertisement_names = tuple(advertisement.name for advertisement in match.advertisements)
        nodes = _selected_candidates(advertisement_names, cluster)
        if not match.node_ips:
            # The usual case. Only an IP that is a Node's own address could still rule a node out,
            # so thousands of nodes need not be checked again for each Service.
            return nodes
    return tuple(node for node in nodes if _eligibility(match, service, node, cluster) is ELIGIBLE)


@lru_cache(maxsize=16)
def _selected_candidates(advertisement_names: tuple[str, ...], cluster: Cluster) -> tuple[NodeName, ...]:
    """Return the eligible nodes that at least one of these advertisements selects."""
    index = cluster_index(cluster)
    selected: set[NodeName] = set()
    for name in advertisement_names:
        selected |= index.selected_nodes[name]
    return tuple(node for node in index.candidates if node in selected)


def eligibility(service: Service, node: NodeName, world: World) -> Verdict:
    """Return whether a node may announce a Service, ignoring other Services that share the IP."""
    match = match_advertisements(service, world.cluster)
    if isinstance(match, Ineligible):
        return match
    return _eligibility(match, service, node, world.cluster)


def _eligibility(match: Match, service: Service, node: NodeName, cluster: Cluster) -> Verdict:
    index = cluster_index(cluster)
    verdict = index.verdicts.get(node)
    if verdict is None:
        verdict = Ineligible(Reason.NODE_UNKNOWN, f"{node} is neither a Node nor a memberlist member")
    # A node in maintenance is ineligible, but keeps a Service that no other node can serve.
    if isinstance(verdict, Ineligible) and node not in service.kept_by:
        return verdict
    for advertisement in match.advertisements:
        if node in index.selected_nodes[advertisement.name]:
            return check_service(service, node, match.node_ips)
    return check_service(service, node, match.node_ips, not_selected_by=match.advertisements)


def check_service(
    service: Service, node: NodeName, node_by_ip: Mapping[IPAddress, NodeName], not_selected_by: Sequence[L2Advertisement] = ()
) -> Verdict:
    """Apply the rules that depend on the Service to a node. check_node() has those that do not.

    `node_by_ip` is the result of node_ips(). `not_selected_by` has the Service's advertisements if none selects the node.
    """
    # With the policy Cluster, a node needs no endpoint of its own.
    serving = service.ready_nodes if service.policy is TrafficPolicy.LOCAL else None
    is_selected = not not_selected_by
    obstacle = service_obstacle(node, selected=is_selected, node_ips=node_by_ip, serving=serving)
    if obstacle is Obstacle.NOT_SELECTED:
        names = ", ".join(advertisement.name for advertisement in not_selected_by)
        return Ineligible(Reason.NO_MATCHING_ADVERTISEMENT, f"the nodeSelectors of {names} do not match {node}")
    if obstacle is Obstacle.ADDRESS_OF_NODE:
        address = next(ip for ip, owner in node_by_ip.items() if owner != node)
        detail = f"{address} is the address of node {node_by_ip[address]}, so {node} must not answer for it"
        return Ineligible(Reason.ADDRESS_OF_NODE, detail)
    if obstacle is Obstacle.NO_LOCAL_ENDPOINT:
        return Ineligible(Reason.NO_LOCAL_ENDPOINT, f"{service.key} has no ready endpoint on {node}")
    return ELIGIBLE


# Step 3: the ranking


def scores(match: Match, cluster: Cluster) -> Mapping[NodeName, int]:
    """Return the sum of the matching advertisements' preferences for each node."""
    scores_by_advertisement = cluster_index(cluster).scores
    total: dict[NodeName, int] = {}
    for advertisement in match.advertisements:
        for node, weight in scores_by_advertisement[advertisement.name].items():
            total[node] = total.get(node, 0) + weight
    return total


def rank_hash(node: NodeName, address: IPAddress) -> bytes:
    """Return the 32 bytes that order the candidates of an address: SHA-256 of "node#address".

    The address is in canonical text (RFC 5952 for IPv6); an IPv4-mapped IPv6 address counts as the IPv4 address.
    """
    return sha256(node.encode() + _suffix(address)).digest()


def _suffix(address: IPAddress) -> bytes:
    if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
        address = address.ipv4_mapped
    return f"#{address}".encode()


def elect(
    address: IPAddress, candidates: Iterable[NodeName], scores: Mapping[NodeName, int], limit: int | None = None
) -> tuple[NodeName, ...]:
    """Rank the candidates for an IP, winner first; return at most `limit` of them.

    The node with the higher preference score comes first. Among equal scores, the lower rank_hash()
    does. So removing a candidate never changes the order of the others.
    """
    # This is rank_hash() with the suffix computed once, because there may be thousands of candidates.
    suffix = _suffix(address)
    sort_keys = []
    for node in candidates:
        score = scores.get(node, 0)
        digest = sha256(node.encode() + suffix).digest()
        sort_keys.append((-score, digest, node))
    ranked = sorted(sort_keys) if limit is None else nsmallest(limit, sort_keys)
    return tuple([node for _score, _digest, node in ranked])
