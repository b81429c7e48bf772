"""Reads how this node routes and bridges packets, for lbctl's diagnosis. It needs no capability, and sends nothing.

Routing rules decide which table counts, as when a VPN has one of its own. So the tables only supply the prefixes, and the
kernel is asked for its route to an address in each.
"""

from __future__ import annotations

import asyncio
import socket
import struct
import sys
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping
from ipaddress import ip_address
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

from metallb_py.kernel import sysctl
from metallb_py.kernel.netlink import client
from metallb_py.kernel.netlink.gateways import NO_ROUTE, RTA_DST, RTA_OIF, RTM_GETROUTE, RTMSG_SIZE, RTN_UNICAST
from metallb_py.kernel.netlink.model import Survey, SurveyedLink

ENTRIES_MAX: Final = 1000
"""With more routes or links nothing is reported, because lbctl may ask every few seconds."""
ENTRIES_PER_TURN: Final = 32
"""How many routes or links to handle before ARP replies and memberlist get their turn."""
BRIDGE_SETTINGS: Final = Path("/proc/sys/net/bridge")

# linux/if_link.h and linux/rtnetlink.h.
_IFLA_IFNAME: Final = 3
_IFLA_PROMISCUITY: Final = 30
_IFLA_INFO_KIND: Final = 1
_IFLA_INFO_DATA: Final = 2
_IFLA_INFO_SLAVE_KIND: Final = 4
_IFLA_INFO_SLAVE_DATA: Final = 5
_IFLA_BRPORT_MODE: Final = 4
_NF_CALL: Final = {4: (36, "bridge-nf-call-iptables"), 6: (37, "bridge-nf-call-ip6tables")}
"""For each IP version, the option of one bridge and the setting for all."""
_RT_TABLE_LOCAL: Final = 255
_RTMSG: Final = struct.Struct("=BBxxBxxB4x")
_ADDRESS_BYTES: Final[Mapping[int, int]] = {socket.AF_INET: 4, socket.AF_INET6: 16}
_IPV6_LINK_LOCAL: Final = b"\xfe\x80"


class _Prefix(NamedTuple):
    """An IP prefix as integers, because the ipaddress module is too slow."""

    family: int
    first: int
    host_bits: int

    def packed(self, address: int) -> bytes:
        return address.to_bytes(_ADDRESS_BYTES[self.family])

    def __str__(self) -> str:
        length = 8 * _ADDRESS_BYTES[self.family] - self.host_bits
        return f"{ip_address(self.packed(self.first))}/{length}"


class _LinkMessage(NamedTuple):
    number: int
    flags: int
    attributes: Mapping[int, bytes]


async def read() -> Survey | None:
    """Return the routes and links; None if there are too many, or netlink fails."""
    try:
        routes = _dump(RTM_GETROUTE, RTMSG_SIZE)
        links = _dump(client.RTM_GETLINK, client.IFINFOMSG.size)
        if max(len(routes), len(links)) > ENTRIES_MAX:
            return None
        parsed = [_parse_link(link) async for link in _in_turns(links)]
        names = {link.number: _text(link.attributes, _IFLA_IFNAME) for link in parsed}
        prefixes = {prefix async for prefix in _in_turns(_prefixes(routes))}
        interfaces = {prefix: name async for prefix, name in _in_turns(_look_up_all(prefixes, names))}
    except OSError:
        return None
    described = {names[link.number]: _describe(link, names) async for link in _in_turns(parsed)}
    return Survey(routes=interfaces, links=described)


async def _in_turns[T](entries: Iterable[T]) -> AsyncIterator[T]:
    for count, entry in enumerate(entries, 1):
        yield entry
        if count % ENTRIES_PER_TURN == 0:
            await asyncio.sleep(0)


def _dump(kind: int, header_size: int) -> list[bytes]:
    messages = islice(client.dump(kind, bytes(header_size)), ENTRIES_MAX + 1)
    return [payload for _, _, payload in messages]


def _prefixes(routes: list[bytes]) -> Iterator[_Prefix]:
    for route in routes:
        family, length, table, _ = _RTMSG.unpack_from(route)
        if family not in _ADDRESS_BYTES or table == _RT_TABLE_LOCAL:
            continue
        destination = client.read_attributes(route[RTMSG_SIZE:]).get(RTA_DST, b"")  # A default route has none.
        if family == socket.AF_INET6 and destination.startswith(_IPV6_LINK_LOCAL):
            continue
        yield _Prefix(family, int.from_bytes(destination), 8 * _ADDRESS_BYTES[family] - length)


def _look_up_all(prefixes: set[_Prefix], names: Mapping[int, str]) -> Iterator[tuple[str, str]]:
    """Yield each prefix with the interface of its route, looked up for a sample address that no narrower prefix contains."""
    sizes = {prefix.host_bits for prefix in prefixes}
    with client.connect() as netlink:
        for prefix in prefixes:
            for address in _samples(prefix):
                narrower = (_Prefix(prefix.family, address >> bits << bits, bits) for bits in sizes if bits < prefix.host_bits)
                if not prefixes.isdisjoint(narrower):
                    continue
                index = _look_up(netlink, prefix.family, prefix.packed(address))
                if index is not None:
                    yield str(prefix), names.get(index, "")
                    break


def _samples(prefix: _Prefix) -> Iterator[int]:
    """Yield addresses from all over a prefix."""
    for seventh in (3, 4, 2, 5, 1, 6):
        yield prefix.first + (seventh << prefix.host_bits) // 7


def _look_up(netlink: socket.socket, family: int, address: bytes) -> int | None:
    """Return the index of the outgoing interface; 0 without a route; None for an address such as the node's own."""
    request = _RTMSG.pack(family, 8 * len(address), 0, 0) + client.attribute(RTA_DST, address)
    try:
        ((_, _, route),) = client.exchange(netlink, RTM_GETROUTE, request, client.NLM_F_ACK)
    except OSError as error:
        if error.errno in NO_ROUTE:
            return 0
        raise
    _, _, _, kind = _RTMSG.unpack_from(route)
    if kind != RTN_UNICAST:
        return None
    return _number(client.read_attributes(route[RTMSG_SIZE:]), RTA_OIF)


def _parse_link(message: bytes) -> _LinkMessage:
    _, index, flags = client.IFINFOMSG.unpack_from(message)
    return _LinkMessage(index, flags, client.read_attributes(message[client.IFINFOMSG.size :]))


def _describe(link: _LinkMessage, names: Mapping[int, str]) -> SurveyedLink:
    attributes = link.attributes
    info = _nested(attributes, client.IFLA_LINKINFO)
    kind = _text(info, _IFLA_INFO_KIND)
    bridge = ""
    hairpin = False
    if _text(info, _IFLA_INFO_SLAVE_KIND) == "bridge":
        bridge = names.get(_number(attributes, client.IFLA_MASTER), "")
        hairpin = bool(_number(_nested(info, _IFLA_INFO_SLAVE_DATA), _IFLA_BRPORT_MODE))
    netfilter: tuple[int, ...] = ()
    if kind == "bridge":
        netfilter = tuple(_netfilter_versions(_nested(info, _IFLA_INFO_DATA)))
    return SurveyedLink(
        kind=kind,
        carrier=bool(link.flags & client.IFF_LOWER_UP),
        promiscuous=bool(_number(attributes, _IFLA_PROMISCUITY)),
        netfilter=netfilter,
        bridge=bridge,
        hairpin=hairpin,
    )


def _netfilter_versions(options: Mapping[int, bytes]) -> Iterator[int]:
    for version, (option, setting) in _NF_CALL.items():
        for_all = sysctl.read(BRIDGE_SETTINGS / setting)
        module_is_loaded = for_all is not None
        if module_is_loaded and (for_all or _number(options, option)):
            yield version


def _nested(attributes: Mapping[int, bytes], kind: int) -> dict[int, bytes]:
    return client.read_attributes(attributes.get(kind, b""))


def _text(attributes: Mapping[int, bytes], kind: int) -> str:
    return attributes.get(kind, b"").rstrip(b"\0").decode(errors="backslashreplace")


def _number(attributes: Mapping[int, bytes], kind: int) -> int:
    return int.from_bytes(attributes.get(kind, b""), sys.byteorder)
