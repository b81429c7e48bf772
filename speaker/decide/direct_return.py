"""Direct server return: which nodes serve the connections that the announcing node receives, and in what proportion.

Like the election, it uses only what all speakers know, so all get the same result.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cached_property, lru_cache
from typing import Final
from weakref import WeakValueDictionary

import msgspec

from config.model import IPAddress, NodeName, ServiceKey
from config.networks import Network
from config.rules import OWN_PREFIX
from config.text import user_text
from speaker.decide import buckets, sharing
from speaker.decide.buckets import Assignment
from speaker.decide.candidates import as_good_as
from speaker.decide.health import NodeHealth, Steers
from speaker.decide.sharing import Group
from speaker.decide.steering_facts import SteeringFacts, covers
from speaker.decide.world import Cluster, Service, TrafficPolicy, World

DIRECT_RETURN: Final = f"{OWN_PREFIX}direct-server-return"
NO_RETURN_ROUTE: Final = (
    "it has no default route or its gateway does not answer; give it the route to the clients that the other nodes have"
)
NEEDS_HEALTH: Final = "it needs memberlist and node health on all speakers, and none of MetalLB's"


class Shares(msgspec.Struct, frozen=True, dict=True, weakref=True):
    """How direct server return divides an IP's connections: the serving nodes with their weights, and why others are left out.

    With `by_client`, all connections of a client go to one node. `waiting` is local: this node's kube-proxy is not ready for
    the Service.
    """

    weights: Mapping[NodeName, int]
    left_out: Mapping[NodeName, str] = {}
    by_client: bool = False
    waiting: bool = False
    absent: Mapping[NodeName, int] = {}
    """The ready endpoints of the nodes that are left out."""
    router_waits: bool = False
    """Whether the router keeps sending to a silent node for its hold time, because there is no BFD and no route failover."""
    survives_rehash: bool = False
    """Whether every node that the router may choose forwards by these shares."""

    @cached_property
    def assignment(self) -> Assignment:
        """The hash buckets of connections that each node serves."""
        return buckets.assign(self.weights, self.absent)

    @cached_property
    def ratios(self) -> Mapping[NodeName, float]:
        """The fraction of the IP's connections that each node serves."""
        return {node: len(share) / buckets.BUCKETS for node, share in self.assignment.items()}


_IN_USE: Final = WeakValueDictionary[str, Shares]()


def interned(shares: Shares) -> Shares:
    """Return one shared copy of equal shares, so that thousands of IPs need its memory and its assignment only once."""
    return _IN_USE.setdefault(repr(shares), shares)


def invalid_value(service: Service) -> str:
    """Return the error message for a direct server return annotation that is neither "true" nor "false"."""
    return f'the annotation {DIRECT_RETURN} is "{user_text(service.direct_return)}"; set it to "true" or "false"'


def obstacle(service: Service, announcer: NodeName, world: World) -> str:
    """Return why a Service that asks for direct server return cannot use it; empty if it can."""
    if service.direct_return != "true":
        return invalid_value(service)
    if service.policy is not TrafficPolicy.LOCAL:
        return "spec.externalTrafficPolicy is Cluster; set it to Local"
    group = sharing.group_of(service, world)
    if unsuitable := sharing.for_group(_first_unsuitable, group, world):
        return f"{unsuitable.key} shares the IP; give it the annotation and externalTrafficPolicy: Local too"
    if announcer not in world.cluster.health:
        return NEEDS_HEALTH
    if world.cluster.health[announcer].steers is Steers.NO:
        return f"traffic steering is off or does not work on {announcer}; lbctl doctor says why"
    return ""


def shares(service: Service, address: IPAddress, announcer: NodeName, world: World) -> Shares:
    """Return how a layer 2 IP's connections are divided among the nodes. Call it only if obstacle() finds none."""
    health = world.cluster.health
    as_good_as_announcer = as_good_as(announcer, service, world)
    steering_facts = _steering_facts(world.cluster)
    segment = _segment(address, announcer, world)
    group = sharing.group_of(service, world)
    served = sharing.for_group(_served_by, group, world, announcer) or _summarize([service])
    endpoints = served.endpoints

    def objection(node: NodeName) -> str:
        node_health = health.get(node, NodeHealth())
        if node in served.lacking:
            return f"it has no ready endpoint of {served.lacking[node]}, which shares the IP"
        if node not in as_good_as_announcer and node_health.preempt_delay is not None:
            return f"it is in its {node_health.preempt_delay}"
        if node not in as_good_as_announcer:
            return "it is down, unhealthy, excluded or not selected"
        if node_health.steers is not Steers.READY:
            return "its speaker is starting" if node_health.steers is Steers.LOADING else "its speaker does not steer"
        in_subnet = node == announcer or (segment is not None and node_health.address_in(segment) is not None)
        if in_subnet:
            return ""
        share_link = _is_on_link(node, address, world.cluster) and _is_on_link(announcer, address, world.cluster)
        if not share_link:
            return f"it is not on the network of {announcer}"
        return ""

    objections = {node: objection(node) for node in sorted(endpoints)}
    left_out = {node: why for node, why in objections.items() if why}
    able = endpoints.keys() - left_out.keys()
    unrouted = {node for node, published in steering_facts.items() if address.version in published.unrouted}
    # If the announcing node and most others have no route back, the clients evidently need none.
    most_are_unrouted = len(able & unrouted) > len(able - unrouted)
    needs_no_route = announcer in unrouted and most_are_unrouted
    if not needs_no_route:
        left_out |= dict.fromkeys(sorted(able & unrouted), NO_RETURN_ROUTE)
    serving = {node: count for node, count in sorted(endpoints.items()) if node not in left_out}
    weights = serving or {announcer: 1}
    by_client = sharing.for_group(_has_affinity, group, world)
    absent = {node: endpoints[node] for node in left_out if node not in weights}
    return interned(Shares(weights, {node: left_out[node] for node in absent}, by_client, absent=absent))


def _first_unsuitable(group: Group, _world: World) -> Service | None:
    for service in group.services:
        if service.direct_return != "true" or service.policy is not TrafficPolicy.LOCAL:
            return service
    return None


def _has_affinity(group: Group, _world: World) -> bool:
    return any(service.affinity for service in group.services)


class _ServedEndpoints(msgspec.Struct, frozen=True):
    """The endpoints of some Services on one IP."""

    endpoints: Mapping[NodeName, int]
    """The number of endpoints on each node.

    One division serves all Services on the IP, so on each node the one with the fewest Pods counts.
    """
    lacking: Mapping[NodeName, ServiceKey]
    """Those of these nodes that have no endpoint of some Service, each with the first such Service by name."""


def _served_by(group: Group, _world: World, announcer: NodeName) -> _ServedEndpoints | None:
    services = [service for service in group.services if announcer in service.ready_nodes]
    return _summarize(services) if services else None


def _summarize(services: Sequence[Service]) -> _ServedEndpoints:
    endpoints: dict[NodeName, int] = {}
    for service in services:
        for node, count in service.weights.items():
            endpoints[node] = min(count, endpoints.get(node, count))
    lacking: dict[NodeName, ServiceKey] = {}
    complete = set(endpoints)
    for service in sorted(services, key=lambda service: service.key):
        for node in complete.difference(service.ready_nodes):
            lacking[node] = service.key
            complete.remove(node)
    return _ServedEndpoints(endpoints, lacking)


@lru_cache(maxsize=2)  # A Cluster is compared by identity.
def _steering_facts(cluster: Cluster) -> Mapping[NodeName, SteeringFacts]:
    return {node: health.steering_facts for node, health in cluster.health.items() if health.steering_facts is not None}


def _is_on_link(node: NodeName, address: IPAddress, cluster: Cluster) -> bool:
    """Return whether a node is on an IP's layer 2 segment: it has an address in the subnet, or an interface without any."""
    steering_facts = _steering_facts(cluster).get(node)
    if steering_facts is None:
        return False
    in_subnet = any(address in own.network for own in cluster.health[node].addresses)
    return in_subnet or covers(steering_facts.unnumbered, address, cluster.config)


def _segment(address: IPAddress, announcer: NodeName, world: World) -> Network | None:
    """Return the subnet on which the announcing node gets an IP's packets: the IP's own, or else that of the Node's address."""
    own_addresses = world.cluster.health[announcer].addresses
    networks = [own.network for own in own_addresses if own.version == address.version]
    node = world.cluster.nodes.get(announcer)
    node_ips = node.addresses if node else ()
    containing = (network for ip in (address, *node_ips) for network in networks if ip in network)
    fallback = networks[0] if networks else None
    return next(containing, fallback)
