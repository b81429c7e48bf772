"""Says whether a node can serve an IP: whether traffic that arrives there reaches a Pod.

That is a fact about the node. Whether it *may* announce the IP is a matter of configuration (election.py), and an excluded node
goes on serving during a planned move.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from enum import Enum, auto

from config.model import IPAddress, NodeName
from speaker.decide import election, memo
from speaker.decide.health import Penalty
from speaker.decide.peer_table import Routes, routes
from speaker.decide.world import TrafficPolicy, World


class Via(Enum):
    """The protocol by which traffic reaches a node: layer 2, BGP, or either."""

    LAYER2 = auto()
    """By ARP or NDP, so the node also needs the interfaces and the gateway of an L2Advertisement."""
    BGP = auto()
    """By BGP, so a router must have the node's routes."""
    ANY = auto()


class Obstacle(Enum):
    """Why a node cannot serve an IP, in the order of the checks."""

    NO_NETWORK = auto()
    """The Node does not exist, or has the condition NetworkUnavailable."""
    NO_SPEAKER = auto()
    NO_ROUTES = auto()
    UNHEALTHY = auto()
    NO_ENDPOINT = auto()
    """All Services on the IP are Local, and none has an endpoint there."""


def obstacle(node: NodeName, ip: IPAddress, world: World, via: Via) -> Obstacle | None:
    """Return why no Service on an IP works through a node; None if one does."""
    cluster = world.cluster
    if node not in cluster.nodes or cluster.nodes[node].network_unavailable:
        return Obstacle.NO_NETWORK
    if _has_lost_speaker(node, world, via):
        return Obstacle.NO_SPEAKER
    health = cluster.health.get(node)
    if health is not None and via is Via.BGP and routes(node, cluster) is Routes.NONE:
        return Obstacle.NO_ROUTES
    if health is not None and health.faults and _fails_health_check(node, ip, world, via):
        return Obstacle.UNHEALTHY
    if lacks_endpoint(node, ip, world):
        return Obstacle.NO_ENDPOINT
    return None


def serves(node: NodeName, ip: IPAddress, world: World, via: Via = Via.ANY) -> bool:
    """Return whether some Service on an IP works through a node."""
    return obstacle(node, ip, world, via) is None


def is_broken(node: NodeName, ips: Iterable[IPAddress], world: World, via: Via) -> bool:
    """Return whether a node could serve none of these IPs, whatever endpoints it had."""
    return all(obstacle(node, ip, world, via) not in {None, Obstacle.NO_ENDPOINT} for ip in ips)


def _has_lost_speaker(node: NodeName, world: World, via: Via) -> bool:
    members = world.cluster.members
    if members is None or node in members:
        return False
    if world.join_wait:  # Until this speaker has joined, all others seem to be missing.
        return False
    return not (via is Via.BGP and node in world.cluster.may_advertise)


def _fails_health_check(node: NodeName, ip: IPAddress, world: World, via: Via) -> bool:
    health = world.cluster.health[node]
    if via is not Via.LAYER2:
        return health.penalty(ip) is Penalty.BROKEN
    selected_nodes = election.cluster_index(world.cluster).selected_nodes
    for names in memo.for_ip(_advertisement_names, ip, world):
        own_names = [name for name in names if node in selected_nodes[name]]
        if health.penalty(ip, own_names) is Penalty.BROKEN:
            return True
    return False


def _advertisement_names(ip: IPAddress, world: World) -> set[tuple[str, ...]]:
    """Return the L2Advertisements of each Service on an IP."""
    names = set()
    for service in world.services_at(ip):
        match = election.match_advertisements(service, world.cluster)
        if isinstance(match, election.Match):
            names.add(tuple(advertisement.name for advertisement in match.advertisements))
    return names


def lacks_endpoint(node: NodeName, ip: IPAddress, world: World) -> bool:
    """Return whether all Services on an IP are Local, and none has an endpoint on a node."""
    nodes = nodes_with_endpoints(ip, world)
    return nodes is not None and node not in nodes


def nodes_with_endpoints(ip: IPAddress, world: World) -> Collection[NodeName] | None:
    """Return the nodes with an endpoint of a Service on an IP; None if one of the Services works through any node."""
    return memo.for_ip(_nodes_with_endpoints, ip, world)


def _nodes_with_endpoints(ip: IPAddress, world: World) -> Collection[NodeName] | None:
    services = world.services_at(ip)
    if any(service.policy is TrafficPolicy.CLUSTER for service in services):
        return None
    if len(services) == 1:
        return services[0].ready_nodes
    return dict.fromkeys(node for service in services for node in service.ready_nodes)
