"""Turns the rings of an IP into routes: on which interface its packets go to which neighbor. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from functools import reduce
from operator import or_
from typing import Final, TypeAlias

import msgspec
from msgspec.structs import replace

from config.model import InterfaceName, IPAddress, NodeName
from speaker.decide.plan import decide
from speaker.decide.sharing import services_at
from speaker.decide.world import Link, World
from speaker.layer2.arrival import is_valid_in_nftables
from speaker.steering.forwarding.moves import Ring

Hop: TypeAlias = IPAddress | bytes
"""A neighbor on a link: its IP address there, or its MAC address."""


class UdpBypass(msgspec.Struct, frozen=True):
    """The draining `nodes` that an IP's datagrams pass by. The destination ports in `by_ports` pass by other nodes instead."""

    nodes: frozenset[NodeName] = frozenset()
    by_ports: tuple[tuple[tuple[int, ...], frozenset[NodeName]], ...] = ()


NO_BYPASS: Final = UdpBypass()


class PortRing(msgspec.Struct, frozen=True):
    """The ring of some UDP ports: the node that follows this one, and how many nodes it has."""

    ports: tuple[int, ...]
    next: Hop | None
    size: int


class Route(msgspec.Struct, frozen=True):
    """Where the packets of some buckets go if this node does not have their connection.

    `holder` is None if they stay here. If this node is in the ring, `size` counts its nodes, and `next` is the one that follows.
    UDP has a ring of its own, which may leave nodes out. `port_rings` replace it for their ports.
    """

    buckets: int
    holder: Hop | None
    next: Hop | None
    size: int = 0
    udp_next: Hop | None = None
    udp_size: int = 0
    port_rings: tuple[PortRing, ...] = ()

    @property
    def hops(self) -> list[Hop]:
        """The neighbors that it leads to."""
        by_port = [ring.next for ring in self.port_rings]
        return [hop for hop in (self.holder, self.next, self.udp_next, *by_port) if hop is not None]


class Device(msgspec.Struct, frozen=True):
    """An interface. Its packets are taken at `ports`, by index and name: br_netfilter translates them before a bridge gets them."""

    name: InterfaceName
    mac: bytes
    ports: tuple[tuple[int, InterfaceName], ...]
    incarnation: int = 0
    vlan: int = 0
    """The VLAN of a VLAN-aware bridge itself. Its frames may still have their tag at the ports."""


class Policy(msgspec.Struct, frozen=True):
    """What to do with the packets for one IP.

    `shared` says that nodes hold shares of it, and `nodes` are then their addresses. `udp` says that a node is known to drain,
    so that the datagrams of unknown flows go round the ring.
    """

    routes: tuple[tuple[Device, tuple[Route, ...]], ...]
    shared: bool = False
    by_client: bool = False
    udp: bool = False
    nodes: frozenset[IPAddress] = frozenset()
    returning: bool = True
    """Whether all nodes that drain have rules, and so return the packets that they do not know."""
    waiting: bool = False
    """Whether others may take this node for the holder, although it cannot serve new connections yet."""

    @property
    def passes_on(self) -> int:
        """The buckets whose packets all go to their holder, because this node is not in their ring."""
        return reduce(
            or_, (route.buckets for _, routes in self.routes for route in routes if route.holder and not route.size), 0
        )

    @property
    def tracks(self) -> int:
        """The buckets in which the rules must know this node's connections."""
        return reduce(or_, (route.buckets for _, routes in self.routes for route in routes if route.size), 0)


def device(link: Link, links: Iterable[Link]) -> Device:
    """Return an interface as the rules need it."""
    ports = [port for port in links if port.bridge == link.index and is_valid_in_nftables(port.name)] or [link]
    return Device(
        link.name,
        link.mac,
        tuple((port.index, port.name) for port in ports),
        max(port.incarnation for port in (link, *ports)),
        link.pvid,
    )


def routes(
    me: NodeName,
    rings: Mapping[Ring, int],
    on_link: Callable[[NodeName], Hop | None],
    joining: int = 0,
    *,
    shared: bool = False,
    bypass: UdpBypass = NO_BYPASS,
    absent: AbstractSet[NodeName] = frozenset(),
) -> tuple[Route, ...]:
    """Return the routes on one link, leaving out the nodes that are not on it. The `absent` nodes have no speaker.

    The holder of a `joining` bucket may have no rules yet, so a packet that goes round passes it by. It does get those of its share
    while the IP is `shared`, because all nodes then have rules.
    """

    def following(nodes: Ring, holder: NodeName, bypassed: AbstractSet[NodeName] = frozenset()) -> tuple[Hop | None, int]:
        # The holder may drain other buckets, but is never passed by in its own.
        others = [node for node in nodes if node != me and on_link(node) and (node == holder or node not in bypassed)]
        next_node = _next_in_ring(me, others, holder, absent)
        return None if next_node is None else on_link(next_node), len(others) + 1

    def route_of(ring: Ring, *, is_joining: bool) -> Route:
        holder = ring[0]
        passes_to_holder = holder != me and (shared or me not in ring or not is_joining)
        to_holder = on_link(holder) if passes_to_holder else None
        if me not in ring:
            return Route(0, to_holder, None)
        proven = ring[1:] if is_joining else ring
        port_rings = tuple(PortRing(ports, *following(proven, holder, nodes)) for ports, nodes in bypass.by_ports)
        return Route(0, to_holder, *following(proven, holder), *following(proven, holder, bypass.nodes), port_rings)

    buckets_by_route: dict[Route, int] = defaultdict(int)
    for ring, buckets in sorted(rings.items()):
        for part in filter(None, (buckets & joining, buckets & ~joining)):
            route = route_of(ring, is_joining=bool(part & joining))
            drains_here = me in ring[1:] and on_link(ring[0])
            if route.holder or route.next or drains_here:
                buckets_by_route[route] |= part
    return tuple(replace(route, buckets=buckets) for route, buckets in buckets_by_route.items())


def _next_in_ring(me: NodeName, others: Iterable[NodeName], holder: NodeName, absent: AbstractSet[NodeName]) -> NodeName | None:
    """Return the node that follows this one in the order of the names, on which all views agree.

    A node without a speaker has outdated rules or none, so it comes after all other nodes that drain.
    """

    def distance(node: NodeName) -> tuple[bool, NodeName]:
        return node <= me, node

    in_order = sorted(others, key=distance)
    running = [node for node in in_order if node not in absent]
    absent_draining = [node for node in in_order if node in absent and node != holder]
    ends_lap = not running or distance(holder) <= distance(running[0])
    if ends_lap and absent_draining:
        return absent_draining[0]
    return next(iter(running or in_order), None)


def runners_up(world: World, addresses: Iterable[IPAddress], lost: AbstractSet[NodeName]) -> Mapping[IPAddress, list[NodeName]]:
    """Return the node that announces each IP while this one is away: first if the lost nodes were there, then without them."""
    present = (world.cluster.members or frozenset()) - {world.me}
    memberships = dict.fromkeys((present.union(lost), present))
    views = [replace(world, cluster=replace(world.cluster, members=members)) for members in memberships]
    decisions = {ip: [decide(service, view) for view in views for service in services_at(ip, world)] for ip in addresses}
    return {ip: [decision.winner for decision in decisions[ip] if decision.winner] for ip in decisions}
