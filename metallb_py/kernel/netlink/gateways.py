"""Watches this node's default gateways over netlink (rtnetlink(7)). That reads all routes, for which pyroute2 is too slow.

Every routing table and every next hop counts, because a second VLAN's gateway is often in a table of its own. The last
gateways of a family outlive their routes: the router is still there while a DHCP lease has lapsed or a cable is out.
"""

from __future__ import annotations

import errno
import socket
import struct
from collections.abc import AsyncIterator, Callable, Container, Iterable, Iterator
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import Final

from config.model import IPAddress
from metallb_py.kernel.netlink.client import FAMILIES, aligned, attribute, connect, long_dump, read_attributes, receive, request
from metallb_py.kernel.netlink.model import Route

# linux/rtnetlink.h.
RTM_NEWROUTE: Final = 24
RTM_DELROUTE: Final = 25
RTM_GETROUTE: Final = 26
RTM_F_FIB_MATCH: Final = 0x2000
RTMGRP_IPV4_ROUTE: Final = 0x40
RTMGRP_IPV6_ROUTE: Final = 0x400
RTA_DST: Final = 1
RTA_OIF: Final = 4
RTA_GATEWAY: Final = 5
RTA_MULTIPATH: Final = 9
RTA_TABLE: Final = 15
RTMSG_SIZE: Final = 12
RT_TABLE_MAIN: Final = 254
RTN_UNICAST: Final = 1
_RTNEXTHOP: Final = struct.Struct("=HxxI")
NO_ROUTE: Final = frozenset({errno.ENETUNREACH, errno.EHOSTUNREACH, errno.EACCES, errno.EINVAL})
"""The errors of a lookup that finds no route, or one of the types unreachable, prohibit and blackhole."""

Gateways = frozenset[tuple[int, IPAddress]]
"""Pairs of an interface index and a gateway behind it."""


def read_gateways(kind: int, payload: bytes) -> Gateways:
    """Return the next hops in a message about a default route; none for any other."""
    if kind not in {RTM_NEWROUTE, RTM_DELROUTE}:
        return frozenset()
    family, prefix_length = payload[:2]
    if family not in {socket.AF_INET, socket.AF_INET6} or prefix_length != 0:
        return frozenset()
    attributes = read_attributes(payload[RTMSG_SIZE:])
    return frozenset((index, ip_address(packed)) for index, packed in _next_hops(attributes) if packed)


def _next_hops(attributes: dict[int, bytes]) -> Iterator[tuple[int, bytes | None]]:
    if RTA_OIF in attributes:
        (index,) = struct.unpack("=I", attributes[RTA_OIF])
        yield index, attributes.get(RTA_GATEWAY)
    rest = attributes.get(RTA_MULTIPATH, b"")
    while rest:
        length, index = _RTNEXTHOP.unpack_from(rest)
        of_hop = read_attributes(rest[_RTNEXTHOP.size : length])
        yield index, of_hop.get(RTA_GATEWAY)
        rest = rest[aligned(max(length, _RTNEXTHOP.size)) :]


def _family(gateway: IPAddress) -> tuple[int, bool]:
    """Return the group within which a new gateway replaces the old ones.

    A link-local gateway does not replace a global one, whose IP must still be kept out of the pools.
    """
    return gateway.version, gateway.is_link_local


async def follow(publish: Callable[[Gateways], None]) -> None:
    """Call `publish` with the gateways once they are known, and after a default route changed, until cancelled."""
    with connect(groups=RTMGRP_IPV4_ROUTE | RTMGRP_IPV6_ROUTE) as notifications:
        known: Gateways = frozenset()
        while True:
            current: list[tuple[int, IPAddress]] = []
            async for kind, _, route in long_dump(RTM_GETROUTE, bytes(RTMSG_SIZE)):
                current += read_gateways(kind, route)
            families = {_family(gateway) for _, gateway in current}
            outlived = [(index, gateway) for index, gateway in known if _family(gateway) not in families]
            known = frozenset(current + outlived)
            publish(known)
            try:
                async for kind, _, data in receive(notifications):
                    if read_gateways(kind, data):
                        break
            except OSError as error:
                if error.errno != errno.ENOBUFS:  # ENOBUFS means that notifications were dropped, so read all routes again.
                    raise


def interfaces_to(addresses: Iterable[IPAddress]) -> set[str]:
    """Return the interfaces of all next hops of the routes to these IPs."""
    names: set[str] = set()
    for address in addresses:
        header = struct.pack("=BB6xI", FAMILIES[address.version], address.max_prefixlen, RTM_F_FIB_MATCH)
        with suppress(OSError):  # There is no route.
            route = request(RTM_GETROUTE, header + attribute(RTA_DST, address.packed))
            names.update(socket.if_indextoname(index) for index, _ in _next_hops(read_attributes(route[RTMSG_SIZE:])))
    return names


async def routes_through(links: Container[int], version: int) -> AsyncIterator[Route]:
    """Yield the routes of all tables that have a gateway behind one of these interfaces."""
    async for _, _, route in long_dump(RTM_GETROUTE, bytes(RTMSG_SIZE)):
        family, prefix_length = route[:2]
        if family != FAMILIES[version]:
            continue
        attributes = read_attributes(route[RTMSG_SIZE:])
        for index, gateway in _next_hops(attributes):
            if gateway and index in links:
                destination = attributes.get(RTA_DST, bytes(len(gateway)))  # A default route has none.
                (table,) = struct.unpack("=I", attributes[RTA_TABLE])
                yield Route(table, ip_network((destination, prefix_length)), index, ip_address(gateway))


async def main_routes() -> AsyncIterator[Route]:
    """Yield the unicast routes of the main table, one for each next hop."""
    async for _, _, route in long_dump(RTM_GETROUTE, bytes(RTMSG_SIZE)):
        family, prefix_length, table, kind = struct.unpack_from("=BBxxBxxB", route)
        if family not in FAMILIES.values() or table != RT_TABLE_MAIN or kind != RTN_UNICAST:
            continue
        attributes = read_attributes(route[RTMSG_SIZE:])
        unspecified = bytes(4 if family == socket.AF_INET else 16)
        network = ip_network((attributes.get(RTA_DST, unspecified), prefix_length))
        for index, gateway in _next_hops(attributes):
            yield Route(table, network, index, ip_address(gateway) if gateway else None)
