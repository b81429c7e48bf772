"""Chooses among this node's addresses for a BGP session: its link, next hop and router ID. No I/O."""

from __future__ import annotations

import zlib
from collections.abc import Sequence
from ipaddress import IPv4Address, IPv6Address

import msgspec

from config.model import InterfaceName, IPAddress, Peer
from speaker.bgp.peers.model import NodeFacts


class Location(msgspec.Struct, frozen=True):
    """A BGP router's address, the local interface that it is connected to, and the device to bind the socket to."""

    peer: IPAddress
    link: InterfaceName | None
    """The interface to which the router is directly connected; None for a multihop router."""
    device: str
    """What the socket is bound to: the BGPPeer's `interface` or `vrf`. Empty if it has neither."""


def link_to(address: IPAddress, vrf: str, facts: NodeFacts) -> InterfaceName | None:
    """Return the link with the longest prefix that contains an address.

    VRFs may use the same subnets, so a link in the given VRF comes first. Links in other VRFs still count,
    because a leaked route may lead to them.
    """
    candidates = []
    for link, own_addresses in facts.links.items():
        in_other_vrf = facts.vrfs.get(link, "") != vrf
        for own in own_addresses:
            if own.version == address.version and address in own.network:
                rank = (in_other_vrf, -own.network.prefixlen)  # The lowest rank wins.
                candidates.append((rank, link))
    if not candidates:
        return None
    _, best_link = min(candidates)
    return best_link


def has_address(address: IPAddress, facts: NodeFacts) -> bool:
    """Return whether any interface of this node has this address."""
    return bool(_links_with(address, facts))


def _links_with(address: IPAddress | None, facts: NodeFacts) -> list[InterfaceName]:
    links = []
    for link, own_addresses in facts.links.items():
        if any(own.ip == address for own in own_addresses):
            links.append(link)
    return links


def link_local_address(interface: InterfaceName, facts: NodeFacts) -> IPv6Address | None:
    """Return this node's IPv6 link-local address on an interface."""
    for address in facts.links.get(interface, ()):
        if isinstance(address.ip, IPv6Address) and address.ip.is_link_local:
            return address.ip
    return None


def reachable_address(version: int, location: Location, local: IPAddress | None, facts: NodeFacts) -> IPAddress | None:
    """Return an address of this node, of the given IP version, that the router can reach.

    Look first on the interface with the session's source address `local`, then on the link to the
    router. A multihop router has no such link, and gets the Node's InternalIP instead.
    """
    links = _links_with(local, facts)
    if location.link is not None:
        links.append(location.link)
    candidates: list[IPAddress] = []
    for link in links:
        for address in facts.links[link]:
            ipv6_link_local = address.version == 6 and address.is_link_local
            if not address.is_loopback and not ipv6_link_local:
                candidates.append(address.ip)
    if location.link is None:
        candidates += facts.node_addresses
    return _preferred(candidates, version, facts)


def _preferred(addresses: Sequence[IPAddress], version: int, facts: NodeFacts) -> IPAddress | None:
    """Return the first address of a family, a deprecated one only as a last resort.

    A deprecated address is one whose preferred lifetime is over. An IP that floats between nodes, such as
    the API server's, is added as a deprecated /32 or /128. Those are never chosen, because they may move away.
    """
    deprecated = {address.ip for address in facts.deprecated}
    floating = {address.ip for address in facts.deprecated if address.network.num_addresses == 1}
    last_resort = None
    for address in addresses:
        if address.version != version or address in floating:
            continue
        if address not in deprecated:
            return address
        if last_resort is None:
            last_resort = address
    return last_resort


def choose_router_id(peer: Peer, location: Location, local: IPAddress | None, facts: NodeFacts) -> IPv4Address:
    """Return our router ID: as configured, else a local IPv4 address, else a hash of the node's name."""
    facing_router = reachable_address(4, location, local, facts)
    internal_ip = _preferred(facts.node_addresses, 4, facts)
    for candidate in (peer.router_id, local, facing_router, internal_ip):
        if isinstance(candidate, IPv4Address):
            return candidate
    return hashed_router_id(facts.node)


def hashed_router_id(name: str) -> IPv4Address:
    """Derive a router ID from a name, with the same hash and byte order as MetalLB."""
    return IPv4Address(zlib.crc32(name.encode()).to_bytes(4, "little"))
