"""Chooses the routers on the clients' networks that this node probes to test its own link. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from config.model import InterfaceAddress, InterfaceName, IPAddress
from speaker.bgp.advertising.eligibility import peers_of_node
from speaker.decide.health import OFF_LINK
from speaker.decide.world import Link, World
from speaker.health.forwarding_check import targets

ROUTERS_MAX: Final = 2
"""The most routers that a node probes. Each gets up to five requests a second, as far as the ARP budget allows."""


class Router(NamedTuple):
    """A router to probe by ARP or NDP, with the interface and source address to use."""

    address: IPAddress
    link: Link
    source: IPAddress


class ClientNetwork(NamedTuple):
    """A subnet on the clients' path, by this node's address in it. `routers` may be empty."""

    own: InterfaceAddress
    link: Link
    routers: tuple[IPAddress, ...]


def client_networks(world: World, own: Mapping[InterfaceAddress, Link]) -> list[ClientNetwork]:
    """Return the subnets that have a pool or a BGP router. `own` has this node's address in each subnet, with its interface.

    Without a directly connected BGP router, the IPs of other pools are presumed to arrive through the Node's subnet.
    """
    peers = peers_of_node(world.cluster, world.me)
    peer_ips = [peer.address for peer in peers if peer.address is not None]
    has_numbered_neighbor = any(ip in address.network for ip in peer_ips for address in own)
    has_unnumbered_neighbor = any(peer.interface for peer in peers)
    scopes = dict(targets.scopes(world, own))
    if has_numbered_neighbor or has_unnumbered_neighbor:
        for off_link in OFF_LINK.values():
            scopes.pop(off_link, None)

    advertisements = world.cluster.config.l2_advertisements
    vlan_gateways = [gateway.ip for advertisement in advertisements for gateway in advertisement.gateways]
    networks = []
    for address, link in own.items():
        has_pool = address in scopes.values()
        gateways = [*link.gateways, *vlan_gateways] if has_pool else []
        routers = {ip for ip in (*gateways, *peer_ips) if ip in address.network}
        if has_pool and address.version == 6:
            routers.update(link.link_local_gateways)
        routers.discard(address.ip)
        if has_pool or routers:
            networks.append(ClientNetwork(address, link, tuple(sorted(routers))))
    return networks


def choose(networks: list[ClientNetwork]) -> list[Router]:
    """Return the routers to probe. One IP family is enough for an interface, because both use the same link."""
    versions: dict[InterfaceName, int] = {}
    chosen = []
    ipv4_first = sorted(networks, key=lambda network: (network.own.version, network.own))
    for network in ipv4_first:
        if not network.routers:
            continue
        version = versions.setdefault(network.link.name, network.own.version)
        if version == network.own.version:
            chosen += [Router(address, network.link, network.own.ip) for address in network.routers]
    return chosen[:ROUTERS_MAX]
