"""The data that says where this node sends a packet whose connection it does not have: its *next hops*.

An unknown packet first goes to its bucket's server, and from there round the ring, until a node recognises it. Each node knows
only its own step. Example: b holds a bucket that a and c drain, so a packet travels b -> c -> a -> b. The next hops are:

    on node   NextHops.server   NextHops.tcp.next
    b         None              c
    c         b                 a
    a         b                 b
    others    b                 None

A node whose speaker is down or still starting has *outdated* rules, which may keep every packet. So it is visited last.

The types follow in the order in which they are built. ring_order.py computes the next hops, and rules/ renders a Policy.

    RingLayout   the input: an IP's rings, and which of their nodes need care
    RingHop      this node's step round one ring, for one protocol
    NextHops     the server, and the RingHops for TCP and UDP, of some buckets on one interface
    Policy       all NextHops of an IP, by interface (Device), and its options
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from enum import Enum, auto
from functools import cached_property
from typing import Final
from weakref import WeakValueDictionary

import msgspec

from config.model import InterfaceName, IPAddress, NodeName
from speaker.decide.buckets import NONE, BucketSet
from speaker.decide.world import Link
from speaker.layer2.arrival import is_valid_in_nftables
from speaker.steering.forwarding.model.ring_map import Ring
from speaker.steering.forwarding.model.tunnel import TunnelEnd

type Hop = bytes
"""Another node, as the MAC address of its end of the tunnel."""


class UdpBypass(msgspec.Struct, frozen=True):
    """The draining `nodes` that an IP's UDP packets skip. `by_ports` overrides them for some destination ports."""

    nodes: frozenset[NodeName] = frozenset()
    by_ports: tuple[tuple[tuple[int, ...], frozenset[NodeName]], ...] = ()


NO_BYPASS: Final = UdpBypass()


class RingLayout(msgspec.Struct, frozen=True):
    """The input for computing an IP's next hops: the nodes with connections in each hash bucket, and their state.

    IPs with equal layouts have equal next hops on an interface.
    """

    rings: Iterable[tuple[Ring, BucketSet]]
    """Each ring, as its nodes' names with the server first, and the buckets that have this ring."""
    joining: BucketSet = NONE
    """The buckets whose new server has not confirmed its rules yet. It might keep every packet, so the ring skips it."""
    all_have_rules: bool = False
    """Whether all nodes have some rules for the IP, as with direct server return. A `joining` server then gets connections."""
    bypass: UdpBypass = NO_BYPASS
    """The draining nodes that UDP skips."""
    outdated: frozenset[NodeName] = frozenset()
    """The nodes whose speaker is down or has yet to load its rules."""


class RingHop(msgspec.Struct, frozen=True):
    """This node's step of a packet's way round a ring of `size` nodes.

    The packet goes to `next`. `outdated` and `final` are exceptions, which the rules select by the packet's TTL, because that
    shows how many hops it has made. In the ring b -> c -> a -> b, whose server is b:

        situation                  the packet travels   because
        c has outdated rules       b -> a -> c          b and a have `outdated` = c, and `next` leaves c out
        c has not heard of a yet   b -> c -> b -> a     b has `final` = a
    """

    next: Hop | None = None
    size: int = 0

    outdated: Hop | None = None
    """A draining node with outdated rules. It gets a packet that has already visited all other nodes."""
    outdated_is_next: bool = False
    """Whether that node would be `next` otherwise: True on b in the example, and False on a.

    Nodes that think it up to date then rely on this one to visit it.
    """

    final: Hop | None = None
    """Only on the server: the last node of the ring. It gets a packet that comes back one hop early, having missed it."""


class NextHops(msgspec.Struct, frozen=True, cache_hash=True):
    """Where the packets of some hash buckets go, if this node does not have their connection."""

    buckets: BucketSet
    server: Hop | None
    """The node that gets new connections; None if they stay here."""
    tcp: RingHop = RingHop()
    """The step round the ring for TCP. Its size is 0 if this node is not in the ring."""
    udp: RingHop = RingHop()
    """The same for UDP, which may skip nodes (udp_bypass.py)."""
    by_ports: tuple[tuple[tuple[int, ...], RingHop], ...] = ()
    """Replaces `udp` for some destination ports."""

    @property
    def in_ring(self) -> bool:
        """Whether this node may have connections in these hash buckets, new or draining."""
        return self.tcp.size > 0

    @property
    def hops(self) -> list[Hop]:
        """All neighbors to which these packets can be forwarded."""
        hops = [self.server]
        for step in (self.tcp, self.udp, *dict(self.by_ports).values()):
            hops += [step.next, step.outdated, step.final]
        return [hop for hop in hops if hop is not None]


class Device(msgspec.Struct, frozen=True):
    """A network interface as the forwarding rules see it.

    The rules hook into its `ports`, each given by index and name. An ordinary interface is its own only port. A bridge's are
    its members, because br_netfilter applies kube-proxy's NAT before a packet reaches the bridge itself.
    """

    name: InterfaceName
    mac: bytes
    ports: tuple[tuple[int, InterfaceName], ...]
    incarnation: int = 0
    """It changes when an interface is created again, so that its hooks are loaded again too."""
    vlan: int = 0
    """The VLAN of a VLAN-aware bridge itself. Its frames may still have their tag at the ports."""
    tunnel: TunnelEnd = TunnelEnd()
    """Where its packets are forwarded, and where those of other nodes come in."""


type NextHopsByDevice = tuple[tuple[Device, tuple[NextHops, ...]], ...]


class TieBreak(Enum):
    """What this node does with a new connection that it forwarded to the server, and that the server sent back.

    That happens when two nodes each take the other for the server. The node that gives in first serves the connection.
    """

    ACCEPTS = auto()
    """Give in first, and serve it. The server has not seen the move, or waits for kube-proxy."""
    DECLINES = auto()
    """Give in later. This node cannot serve it, and leaves it to a node that ACCEPTS."""
    INSISTS = auto()
    """Give in last. The server must serve it, whatever its outdated rules prefer."""


class Policy(msgspec.Struct, frozen=True, cache_hash=True, dict=True, weakref=True):
    """How to forward the packets for one IP. Packets of a hash bucket without next hops are delivered locally."""

    next_hops_by_device: NextHopsByDevice
    """The next hops on each interface."""
    has_shares: bool = False
    """Whether the buckets may have different servers. New connections are then forwarded too."""
    by_client: bool = False
    """Whether TCP is hashed into buckets by the client's IP, for session affinity, and not by the client's port."""
    udp: bool = False
    """Whether the datagrams of unknown flows go round the ring."""
    nodes: frozenset[IPAddress] = frozenset()
    """The nodes' addresses. Their packets are health probes, and stay where they were sent."""
    returning: bool = True
    """Whether all draining nodes have forwarding turned on, and so send back the packets that they do not know."""
    stance: TieBreak = TieBreak.ACCEPTS
    """What to do with a new connection that the server sends back."""

    @property
    def devices(self) -> list[Device]:
        """The interfaces on which the IP's packets are forwarded to other nodes."""
        return [device for device, _ in self.next_hops_by_device]

    @cached_property
    def interfaces(self) -> frozenset[InterfaceName]:
        """The names of `devices`."""
        return frozenset(device.name for device in self.devices)

    @property
    def all_next_hops(self) -> list[NextHops]:
        """The next hops for each group of hash buckets, of all interfaces in one list."""
        return [next_hops for _, on_device in self.next_hops_by_device for next_hops in on_device]

    @cached_property
    def inside(self) -> BucketSet:
        """The hash buckets in which both this node and another may have connections.

        In these buckets, the rules must recognise this node's own connections.
        """
        return BucketSet.union(next_hops.buckets for next_hops in self.all_next_hops if next_hops.in_ring)

    @cached_property
    def outside(self) -> BucketSet:
        """The hash buckets in which this node has no connections, so that all their packets go to the node that serves them."""
        return BucketSet.union(next_hops.buckets for next_hops in self.all_next_hops if not next_hops.in_ring)


type Policies = Mapping[IPAddress, Policy]
_IN_USE: Final = WeakValueDictionary[tuple[object, ...], Policy]()


def interned(policy: Policy) -> Policy:
    """Return one shared copy of equal policies. Tables of thousands of IPs can then be compared and grouped at once."""
    return _IN_USE.setdefault(msgspec.structs.astuple(policy), policy)


def with_own_connections(policies: Policies) -> dict[IPAddress, Policy]:
    """Return the policies whose rules must recognise this node's connections, because they have buckets `inside`."""
    if all(policy.inside for policy in set(policies.values())):  # A copy need not hash the IPs again.
        return dict(policies)
    return {ip: policy for ip, policy in policies.items() if policy.inside.mask}


def device(link: Link, links: Iterable[Link], tunnel: TunnelEnd) -> Device:
    """Convert a link and its bridge ports into a Device for the forwarding rules."""
    ports = [port for port in links if port.bridge == link.index and is_valid_in_nftables(port.name)] or [link]
    return Device(
        link.name,
        link.mac,
        tuple((port.index, port.name) for port in ports),
        max(port.incarnation for port in (link, *ports)),
        link.pvid,
        tunnel,
    )
