"""Which interfaces and gateways carry the replies for this node's pools. Pure."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final
from zlib import crc32

import msgspec
from msgspec.structs import replace

from config.model import AddressRange, InterfaceAddress, IPAddress, L2Advertisement
from config.networks import Network
from speaker.decide.world import Link, World
from speaker.layer2.vlans import expected_links, own_advertisements, ranges_of

PATHS_MAX: Final = 16
"""The most return paths of each IP family."""


class ReturnPath(msgspec.Struct, frozen=True):
    """A route for replies through the gateway of a service VLAN.

    Replies of connections that come in on `link` for `ranges` go to `gateway`, or directly to a client in `subnets`.
    """

    link: Link
    gateway: IPAddress
    subnets: tuple[Network, ...]
    number: int
    """The path's index, which selects its mark and its routing table."""
    ranges: tuple[AddressRange, ...] = ()
    advertisements: tuple[str, ...] = ()

    @property
    def next_hop(self) -> tuple[int, IPAddress]:
        """The interface index and the gateway."""
        return self.link.index, self.gateway


def paths(world: World, before: Collection[ReturnPath] = ()) -> list[ReturnPath]:
    """Return the interfaces and gateways through which this node must send replies, according to its L2Advertisements.

    A path in `before` stays when its L2Advertisement stops selecting the node, because connections may still drain here.
    """
    advertisements = world.cluster.config.l2_advertisements
    names_before = {name for path in before for name in path.advertisements}
    selecting = own_advertisements(world)
    not_selecting = [advertisement for advertisement in advertisements if advertisement not in selecting]
    draining = [advertisement for advertisement in not_selecting if advertisement.name in names_before]
    by_next_hop: dict[tuple[Link, IPAddress], ReturnPath] = {}
    for advertisement in selecting + draining:  # In this order, because the numbers may run out.
        for gateway in advertisement.gateways:
            _add_paths(by_next_hop, advertisement, gateway, world)
    return list(by_next_hop.values())


def _add_paths(
    by_next_hop: dict[tuple[Link, IPAddress], ReturnPath],
    advertisement: L2Advertisement,
    gateway: InterfaceAddress,
    world: World,
) -> None:
    """Add an advertisement's ranges to the path through a gateway, on each interface that may lead to it."""
    ranges = tuple(ranges_of(advertisement, gateway.version, world))
    if not ranges:
        return
    for link in _links(advertisement, gateway, ranges, world):
        path = by_next_hop.get((link, gateway.ip))
        if path is None:
            path = _new_path(link, gateway, by_next_hop.values())
        if path is not None:
            names = (*path.advertisements, advertisement.name)
            by_next_hop[link, gateway.ip] = replace(path, ranges=path.ranges + ranges, advertisements=names)


def _links(
    advertisement: L2Advertisement, gateway: InterfaceAddress, ranges: tuple[AddressRange, ...], world: World
) -> list[Link]:
    """Return the interfaces that may lead to an L2Advertisement's gateway.

    If no subnet identifies the interface, one without an address is likelier than one in another subnet.
    """
    # A link-local gateway says nothing about its VLAN, but the pool does.
    address_in_vlan = ranges[0].first if gateway.ip.is_link_local else gateway.ip
    links = expected_links(advertisement, address_in_vlan, world)
    unnumbered = [link for link in links if not link.subnets_of(gateway.version)]
    return unnumbered or list(links)


def _new_path(link: Link, gateway: InterfaceAddress, existing: Collection[ReturnPath]) -> ReturnPath | None:
    """Create a return path through a gateway, with no pool ranges yet; None if all routing tables for paths are taken."""
    taken = {path.number for path in existing if path.gateway.version == gateway.version}
    number = _free_number(link, taken)
    if number is None:
        return None
    subnets = tuple(link.subnets_of(gateway.version))
    if not any(gateway.ip in subnet for subnet in subnets):
        subnets += (gateway.network,)
    return ReturnPath(link, gateway.ip, subnets, number)


def _free_number(link: Link, taken: Collection[int]) -> int | None:
    """Return an unused index for the firewall mark and routing table of an interface's return path; None if all are taken.

    The number follows from the interface's name, so that open connections keep it through restarts and other changes.
    """
    preferred = crc32(link.name.encode())
    for step in range(PATHS_MAX):
        number = (preferred + step) % PATHS_MAX
        if number not in taken:
            return number
    return None
