"""Ranks unhealthy nodes last. No node is excluded: if all have the same fault, the order does not change."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache

from config.model import Config, IPAddress, NodeName
from config.networks import Network
from speaker.decide import election
from speaker.decide.election import Ineligible, Match
from speaker.decide.health import ADDRESSES_MAX, Penalty, PreemptDelay
from speaker.decide.world import Cluster, Service, World


def has_pool(network: Network, config: Config, beside: Iterable[Network] = ()) -> bool:
    """Return whether a subnet contains IPs of a pool. As in routing, a longer prefix among `beside` takes precedence."""
    first, last = _bounds(network)
    same_family = [subnet for subnet in beside if subnet.version == network.version]
    longer = [_bounds(subnet) for subnet in same_family if subnet.prefixlen > network.prefixlen]
    for pool in config.pools.values():
        for span in pool.ranges:
            if span.first.version != network.version:
                continue
            low = max(first, int(span.first))
            high = min(last, int(span.last))
            overlaps = low <= high
            if overlaps and not any(start <= low and high <= end for start, end in longer):
                return True
    return False


def _bounds(network: Network) -> tuple[int, int]:
    return int(network.network_address), int(network.broadcast_address)


def for_health(services: Iterable[Service], world: World) -> Mapping[NodeName, int]:
    """Return the election penalty of each unhealthy node, summed over the IPs of Services that are elected together."""
    if not _faulty(world.cluster) and not partial_subnets(world.cluster):
        return {}
    worst: dict[tuple[NodeName, IPAddress], Penalty] = {}
    for node, address, penalty, _ in _findings(services, world):
        worst[node, address] = max(penalty, worst.get((node, address), penalty))
    total = Counter[NodeName]()
    for (node, _), penalty in worst.items():
        total[node] += penalty
    return total


def merely_degraded(services: Iterable[Service], world: World) -> set[NodeName]:
    """Return the nodes that have a health fault for these Services, but probably still forward their traffic."""
    worst: dict[NodeName, Penalty] = {}
    for node, _, penalty, _ in _findings(services, world):
        worst[node] = max(penalty, worst.get(node, penalty))
    return {node for node, penalty in worst.items() if penalty is Penalty.DEGRADED}


def demoted(cluster: Cluster) -> frozenset[NodeName]:
    """Return the nodes that may have a penalty for some Service, or have a preempt delay."""
    return frozenset(_faulty(cluster)).union(preempt_delays(cluster), *partial_subnets(cluster).values())


@lru_cache(maxsize=2)
def preempt_delays(cluster: Cluster) -> Mapping[NodeName, PreemptDelay]:
    """Return the nodes that wait before they take IPs back."""
    return {node: health.preempt_delay for node, health in cluster.health.items() if health.preempt_delay is not None}


def explain(services: Iterable[Service], world: World, node: NodeName) -> str:
    """Return a message with the faults for which a node ranks lower in the election of these Services."""
    causes = [str(cause) for penalized, _, _, cause in _findings(services, world) if penalized == node]
    return "; ".join(dict.fromkeys(causes))


def _findings(services: Iterable[Service], world: World) -> Iterator[tuple[NodeName, IPAddress, Penalty, object]]:
    """Yield each health penalty for these Services' IPs, as (node, IP, penalty, cause). The cause is a Fault or a text."""
    cluster = world.cluster
    for sharer in services:
        match = election.match_advertisements(sharer, cluster)
        if isinstance(match, Ineligible):
            continue
        for address in sharer.addresses:
            for node in _faulty(cluster):
                names = [advertisement.name for advertisement in election.selecting_node(match.advertisements, node, cluster)]
                for fault in cluster.health[node].faults_for(address, names):
                    yield node, address, fault.penalty, fault
            cause = f"it has no address in the subnet of {address}"
            for node in _in_other_subnets(address, match, cluster):
                yield node, address, Penalty.OTHER_SUBNET, cause


def _in_other_subnets(address: IPAddress, match: Match, cluster: Cluster) -> frozenset[NodeName]:
    """Return the nodes that lack the IP's subnet while others have it, except preferred ones; none if interfaces are named."""
    outside = [nodes for network, nodes in partial_subnets(cluster).items() if address in network]
    if not outside or any(advertisement.interfaces for advertisement in match.advertisements):
        return frozenset()
    preferred = election.scores(match, cluster)
    return frozenset.intersection(*outside).difference(preferred)


@lru_cache(maxsize=2)
def _faulty(cluster: Cluster) -> tuple[NodeName, ...]:
    return tuple(sorted(node for node, health in cluster.health.items() if health.faults))


@lru_cache(maxsize=2)
def partial_subnets(cluster: Cluster) -> Mapping[Network, frozenset[NodeName]]:
    """Return, for each subnet that has a pool, the nodes without an address in it; empty if no subnet has such a node."""
    inside: dict[Network, set[NodeName]] = {}
    for node, health in cluster.health.items():
        for address in health.addresses:
            inside.setdefault(address.network, set()).add(node)
    fully_listed = frozenset(node for node, health in cluster.health.items() if len(health.addresses) < ADDRESSES_MAX)
    outside = {network: fully_listed - nodes for network, nodes in inside.items() if has_pool(network, cluster.config)}
    return outside if any(outside.values()) else {}
