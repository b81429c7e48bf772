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


class Lap(msgspec.Struct, frozen=True):
    """The way round a ring of `size` nodes. `next` follows this node, but a packet that has seen all others goes to `last`."""

    next: Hop | None = None
    size: int = 0
    last: Hop | None = None
    skips_last: bool = False
    """Whether `last` would follow this node if it had a speaker."""


class Route(msgspec.Struct, frozen=True):
    """Where the packets of some buckets go if this node does not have their connection.

    `holder` is None if they stay here. If this node is in the ring, they also go round it.
    UDP has a lap of its own, which may leave nodes out, and which `by_ports` replaces for some ports.
    """

    buckets: int
    holder: Hop | None
    tcp: Lap = Lap()
    udp: Lap = Lap()
    by_ports: tuple[tuple[tuple[int, ...], Lap], ...] = ()

    @property
    def in_ring(self) -> bool:
        """Whether this node holds or drains the buckets."""
        return self.tcp.size > 0

    @property
    def hops(self) -> list[Hop]:
        """The neighbors that it leads to."""
        hops = [self.holder]
        for lap in (self.tcp, self.udp, *dict(self.by_ports).values()):
            hops += [lap.next, lap.last]
        return [hop for hop in hops if hop is not None]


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
    declines: bool = False
    """Whether others may take this node for the holder, although it cannot serve new connections."""

    @property
    def passes_on(self) -> int:
        """The buckets whose packets all go to their holder, because this node is not in their ring."""
        return reduce(
            or_, (route.buckets for _, routes in self.routes for route in routes if route.holder and not route.in_ring), 0
        )

    @property
    def tracks(self) -> int:
        """The buckets in which the rules must know this node's connections."""
        return reduce(or_, (route.buckets for _, routes in self.routes for route in routes if route.in_ring), 0)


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

    def lap(nodes: Ring, holder: NodeName, bypassed: AbstractSet[NodeName] = frozenset()) -> Lap:
        # The holder may drain other buckets, but is never passed by in its own.
        others = [node for node in nodes if node != me and on_link(node) and (node == holder or node not in bypassed)]
        return _lap(me, others, holder, absent, on_link)

    def route_of(ring: Ring, *, is_joining: bool) -> Route:
        holder = ring[0]
        passes_to_holder = holder != me and (shared or me not in ring or not is_joining)
        to_holder = on_link(holder) if passes_to_holder else None
        if me not in ring:
            return Route(0, to_holder)
        proven = ring[1:] if is_joining else ring
        by_ports = tuple((ports, lap(proven, holder, nodes)) for ports, nodes in bypass.by_ports)
        return Route(0, to_holder, lap(proven, holder), lap(proven, holder, bypass.nodes), by_ports)

    buckets_by_route: dict[Route, int] = defaultdict(int)
    for ring, buckets in sorted(rings.items()):
        for part in filter(None, (buckets & joining, buckets & ~joining)):
            route = route_of(ring, is_joining=bool(part & joining))
            drains_here = me in ring[1:] and on_link(ring[0])
            if route.holder or route.tcp.next or drains_here:
                buckets_by_route[route] |= part
    return tuple(replace(route, buckets=buckets) for route, buckets in buckets_by_route.items())


def _lap(
    me: NodeName,
    others: list[NodeName],
    holder: NodeName,
    absent: AbstractSet[NodeName],
    on_link: Callable[[NodeName], Hop | None],
) -> Lap:
    """Return the lap in the order of the names, on which all views agree.

    A node without a speaker has outdated rules or none, so it comes after all other nodes that drain. Speakers notice that at
    different times. Each one that skips such a node therefore sends it the packet later, and does not rely on another to do so.
    """
    size = len(others) + 1
    if not others:
        return Lap(None, size)
    in_order = sorted(others, key=lambda node: (node <= me, node))
    running = [node for node in in_order if node not in absent]
    skipped = [node for node in in_order if node in absent and node != holder]
    following, *_ = running or skipped or in_order
    if not running or not skipped:
        return Lap(on_link(following), size)
    return Lap(on_link(following), size, on_link(skipped[0]), skips_last=skipped[0] == in_order[0])


def runners_up(world: World, addresses: Iterable[IPAddress], lost: AbstractSet[NodeName]) -> Mapping[IPAddress, list[NodeName]]:
    """Return the node that announces each IP while this one is away: first if the lost nodes were there, then without them."""
    present = (world.cluster.members or frozenset()) - {world.me}
    memberships = dict.fromkeys((present.union(lost), present))
    views = [replace(world, cluster=replace(world.cluster, members=members)) for members in memberships]
    decisions = {ip: [decide(service, view) for view in views for service in services_at(ip, world)] for ip in addresses}
    return {ip: [decision.winner for decision in decisions[ip] if decision.winner] for ip in decisions}
