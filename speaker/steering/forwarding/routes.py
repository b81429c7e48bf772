"""Turns the rings of an IP into routes: on which interface its packets go to which neighbor."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from enum import Enum, auto
from typing import Final, TypeAlias

import msgspec
from msgspec.structs import replace

from config.model import InterfaceName, IPAddress, NodeName
from speaker.decide.buckets import NONE, BucketSet
from speaker.decide.world import Link
from speaker.layer2.arrival import is_valid_in_nftables
from speaker.steering.forwarding.rings import Ring

Hop: TypeAlias = IPAddress | bytes
"""A neighbor on a link: its IP address there, or its MAC address."""


class UdpBypass(msgspec.Struct, frozen=True):
    """The draining `nodes` that an IP's datagrams pass by. The destination ports in `by_ports` pass by other nodes instead."""

    nodes: frozenset[NodeName] = frozenset()
    by_ports: tuple[tuple[tuple[int, ...], frozenset[NodeName]], ...] = ()


NO_BYPASS: Final = UdpBypass()


class Lap(msgspec.Struct, frozen=True):
    """This node's part in the way round a ring of `size` nodes."""

    next: Hop | None = None
    size: int = 0
    last: Hop | None = None
    """A draining node with outdated rules. It gets a packet that has seen all others."""
    skips_last: bool = False
    """Whether `last` would be `next` if its rules were not outdated."""
    previous: Hop | None = None
    """On the holder, the node that should end the lap. It gets a packet that comes back too early."""


class Route(msgspec.Struct, frozen=True):
    """Where the packets of some buckets go if this node does not have their connection.

    `holder` is None if they stay here. If this node is in the ring, they also go round it.
    UDP has a lap of its own, which may leave nodes out, and which `by_ports` replaces for some ports.
    """

    buckets: BucketSet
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
            hops += [lap.next, lap.last, lap.previous]
        return [hop for hop in hops if hop is not None]


class Device(msgspec.Struct, frozen=True):
    """An interface. Its packets are taken at `ports`, by index and name: br_netfilter translates them before a bridge gets them."""

    name: InterfaceName
    mac: bytes
    ports: tuple[tuple[int, InterfaceName], ...]
    incarnation: int = 0
    """It changes when an interface is created again, so that its hooks are loaded again too."""
    vlan: int = 0
    """The VLAN of a VLAN-aware bridge itself. Its frames may still have their tag at the ports."""


class Stance(Enum):
    """What this node does with a new connection that the holder passes back to it."""

    ACCEPTS = auto()
    """It serves the connection. The holder has not seen the move, or waits for kube-proxy."""
    DECLINES = auto()
    """It cannot serve the connection, and leaves it to a node that ACCEPTS."""
    INSISTS = auto()
    """The holder must serve it, whatever the stance in its outdated rules."""


class Policy(msgspec.Struct, frozen=True):
    """What to do with the packets for one IP. A bucket without a route stays here."""

    routes: tuple[tuple[Device, tuple[Route, ...]], ...]
    shared: bool = False
    """Whether the buckets may have different holders. New connections are then passed on too."""
    by_client: bool = False
    udp: bool = False
    """Whether the datagrams of unknown flows go round the ring."""
    nodes: frozenset[IPAddress] = frozenset()
    """The nodes' addresses. Their packets are health probes, and stay where they were sent."""
    returning: bool = True
    """Whether all nodes that drain steer, and so pass on the packets that they do not know."""
    stance: Stance = Stance.ACCEPTS

    @property
    def devices(self) -> list[Device]:
        """The interfaces on which packets are passed on."""
        return [device for device, _ in self.routes]

    @property
    def all_routes(self) -> list[Route]:
        """The routes of all interfaces."""
        return [route for _, routes in self.routes for route in routes]

    @property
    def inside(self) -> BucketSet:
        """The buckets whose ring this node shares with another. There, the rules must recognise its connections."""
        return BucketSet.union(route.buckets for route in self.all_routes if route.in_ring)

    @property
    def outside(self) -> BucketSet:
        """The buckets whose packets all go to their holder, because this node is not in their ring."""
        return BucketSet.union(route.buckets for route in self.all_routes if not route.in_ring)


Policies: TypeAlias = Mapping[IPAddress, Policy]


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
    rings: Mapping[Ring, BucketSet],
    on_link: Callable[[NodeName], Hop | None],
    joining: BucketSet = NONE,
    *,
    all_have_rules: bool = False,
    bypass: UdpBypass = NO_BYPASS,
    outdated: AbstractSet[NodeName] = frozenset(),
) -> tuple[Route, ...]:
    """Return the routes on one link, leaving out the nodes that are not on it.

    The holder of a `joining` bucket may have no rules for its ring yet, so a lap passes it by (invariant 1). If
    `all_have_rules`, it has at least an outsider's rules, so packets still go to it first.
    """

    def lap(nodes: Ring, holder: NodeName, bypassed: AbstractSet[NodeName] = frozenset()) -> Lap:
        left_out = {me} | (bypassed - {holder})  # The holder may drain other buckets, but is never passed by in its own.
        others = [node for node in nodes if node not in left_out and on_link(node)]
        return _lap(me, others, holder, outdated, on_link)

    def route_of(ring: Ring, *, is_joining: bool) -> Route:
        holder = ring[0]
        if me not in ring:
            return Route(NONE, on_link(holder))
        acts_as_holder = holder == me or (is_joining and not all_have_rules)
        to_holder = None if acts_as_holder else on_link(holder)
        in_lap = ring[1:] if is_joining else ring
        by_ports = tuple((ports, lap(in_lap, holder, nodes)) for ports, nodes in bypass.by_ports)
        return Route(NONE, to_holder, lap(in_lap, holder), lap(in_lap, holder, bypass.nodes), by_ports)

    # Rings that lead the same way share a route, which gets its buckets at the end.
    buckets_by_route: dict[Route, BucketSet] = defaultdict(BucketSet)
    for ring in sorted(rings):
        for is_joining, buckets in ((True, rings[ring] & joining), (False, rings[ring] - joining)):
            if not buckets:
                continue
            route = route_of(ring, is_joining=is_joining)
            passes_on = route.holder or route.tcp.next
            will_pass_on = me in ring[1:] and on_link(ring[0])  # Seeding can begin while the holder is joining.
            if passes_on or will_pass_on:
                buckets_by_route[route] |= buckets
    return tuple(replace(route, buckets=buckets) for route, buckets in buckets_by_route.items())


def _lap(
    me: NodeName,
    others: list[NodeName],
    holder: NodeName,
    outdated: AbstractSet[NodeName],
    on_link: Callable[[NodeName], Hop | None],
) -> Lap:
    """Return the lap in the order of the names, on which all speakers agree.

    A draining node with outdated rules may keep every packet, so it comes last (invariant 1). Speakers notice that at
    different times. Each one that skips such a node therefore sends it the packet later, and relies on no other to do so.

    A holder with outdated rules is left out for the same reason. It still begins and ends the lap, so it counts in its size.
    """
    size = len(others) + 1
    if not others:
        return Lap(None, size)
    after_me = sorted(node for node in others if node > me)
    before_me = sorted(node for node in others if node < me)
    in_order = after_me + before_me
    current = [node for node in in_order if node not in outdated]
    skipped = [node for node in in_order if node in outdated and node != holder]
    if current and skipped:
        return Lap(on_link(current[0]), size, last=on_link(skipped[0]), skips_last=skipped[0] == in_order[0])
    if me == holder and len(current) > 1:  # A node that has not heard of the last one yet passes it by.
        return Lap(on_link(current[0]), size, previous=on_link(current[-1]))
    following, *_ = current or skipped or [holder]
    return Lap(on_link(following), size)
