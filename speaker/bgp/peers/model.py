"""The types that describe this node's network facts and its BGP sessions.

Three types describe a session:

    Peer      a BGPPeer as configured, the same on all nodes
    Neighbor  the settings that ExaBGP gets for it on this node
    Peering   that Neighbor, together with its next hops and its BFD session

An unnumbered peer names an interface instead of an address. Its router is discovered there (discovery.py).
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from ipaddress import IPv6Address
from types import MappingProxyType

import msgspec

from config.model import InterfaceAddress, InterfaceName, IPAddress, NodeName, Peer, PeerName
from config.problem import Problem
from speaker.bgp.model import Family, Neighbor


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeFacts:
    """The properties of this node that its BGP sessions depend on: labels, interfaces, addresses and Secrets."""

    node: NodeName
    namespace: str
    labels: Mapping[str, str] = field(default_factory=lambda: MappingProxyType({}))
    links: Mapping[InterfaceName, tuple[InterfaceAddress, ...]] = field(default_factory=lambda: MappingProxyType({}))
    """Every interface, even one without addresses, with its longest-lived addresses first."""
    deprecated: frozenset[InterfaceAddress] = frozenset()
    """The addresses whose preferred lifetime is over."""
    vrfs: Mapping[InterfaceName, InterfaceName] = field(default_factory=lambda: MappingProxyType({}))
    """The VRF of each interface that is in one."""
    node_addresses: tuple[IPAddress, ...] = ()
    """The Node's InternalIPs."""
    secrets: Mapping[str, bytes] = field(default_factory=lambda: MappingProxyType({}), repr=False)
    """The decoded key `password` of each Secret in our namespace."""
    routers: Mapping[InterfaceName, IPv6Address] = field(default_factory=lambda: MappingProxyType({}))
    """The source of the Router Advertisements on the interface of each unnumbered peer."""
    asns: Mapping[PeerName, int] = field(default_factory=lambda: MappingProxyType({}))
    """The ASN learned for each peer with dynamicASN. It is kept after the session ends."""
    can_bind_to_device: bool = True
    """Whether the kernel lets ExaBGP, which is unprivileged, bind to an interface."""


class Bfd(msgspec.Struct, frozen=True):
    """The BFD session beside a BGP session, with defaults filled in. Intervals in milliseconds."""

    peer: IPAddress
    local: IPAddress | None
    interface: str
    multihop: bool
    minimum_ttl: int
    transmit_interval_ms: int
    receive_interval_ms: int
    detect_multiplier: int
    passive: bool


class Peering(msgspec.Struct, frozen=True):
    """A BGPPeer that has a session on this node.

    `next_hops` gives the next hop for each family that the session can carry; None means next-hop-self.
    """

    peer: PeerName
    neighbor: Neighbor
    next_hops: Mapping[Family, IPAddress | None]
    bfd: Bfd | None = None
    vrf: str = ""


class PeeringSet(msgspec.Struct, frozen=True):
    """All BGP sessions of this node, sorted by name, and the errors and warnings about its BGPPeers."""

    peerings: tuple[Peering, ...] = ()
    problems: tuple[Problem, ...] = ()
    """The peers' errors and warnings. A problem of severity error says why its peer has no session."""
    elsewhere: frozenset[PeerName] = frozenset()
    """The peers whose nodeSelectors exclude this node."""
    unnumbered: Mapping[InterfaceName, IPv6Address] = msgspec.field(default_factory=lambda: MappingProxyType({}))
    """The interfaces on which to discover routers, with our link-local address on each."""
    valid: Mapping[PeerName, Peer] = msgspec.field(default_factory=lambda: MappingProxyType({}))
    """The last version of each peer that gave a session, to fall back on if the peer becomes invalid.

    It holds the password itself, so it still works after the Secret is deleted.
    """
