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
) -> tuple[Route, ...]:
    """Return the routes on one link, leaving out the nodes that are not on it.

    The holder of a `joining` bucket may have no rules yet, so a packet that goes round passes it by. It does get those of its share
    while the IP is `shared`, because all nodes then have rules.
    """

    def following(nodes: Ring, without: AbstractSet[NodeName] = frozenset()) -> tuple[Hop | None, int]:
        others = [node for node in nodes if node != me and node not in without and on_link(node)]
        first = min(others, key=lambda node: (node < me, node), default=None)  # By name, on which all views agree.
        return None if first is None else on_link(first), len(others) + 1

    found: dict[Route, int] = defaultdict(int)
    parts = [
        (ring, some) for ring, buckets in sorted(rings.items()) for some in (buckets & joining, buckets & ~joining) if some
    ]
    for ring, buckets in parts:
        proven = ring[1:] if buckets & joining else ring
        route = Route(0, on_link(ring[0]) if ring[0] != me and (shared or me not in ring or ring[0] in proven) else None, None)
        if me in ring:
            holder = {ring[0]}  # It may drain other buckets, but is never passed by in its own.
            udp_ring = following(proven, bypass.nodes - holder)
            port_rings = tuple(PortRing(ports, *following(proven, nodes - holder)) for ports, nodes in bypass.by_ports)
            route = Route(0, route.holder, *following(proven), *udp_ring, port_rings)
        if route.holder or route.next or (me in ring[1:] and on_link(ring[0])):
            found[route] |= buckets
    return tuple(replace(route, buckets=buckets) for route, buckets in found.items())


def runners_up(world: World, addresses: Iterable[IPAddress], lost: AbstractSet[NodeName]) -> Mapping[IPAddress, list[NodeName]]:
    """Return the node that announces each IP while this one is away: first if the lost nodes were there, then without them."""
    present = (world.cluster.members or frozenset()) - {world.me}
    memberships = dict.fromkeys((present.union(lost), present))
    views = [replace(world, cluster=replace(world.cluster, members=members)) for members in memberships]
    decisions = {ip: [decide(service, view) for view in views for service in services_at(ip, world)] for ip in addresses}
    return {ip: [decision.winner for decision in decisions[ip] if decision.winner] for ip in decisions}
