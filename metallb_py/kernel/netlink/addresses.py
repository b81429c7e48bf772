"""Watches the IP addresses of this node's interfaces over netlink (rtnetlink(7)).

kube-proxy in IPVS mode puts every ClusterIP and external IP on kube-ipvs0, so there may be tens of thousands. The messages are
therefore unpacked here, because pyroute2 is too slow for that many, and arrive on their own socket, so that a burst cannot
delay or displace a link-down notification.
"""

from __future__ import annotations

import asyncio
import errno
import socket
import struct
from collections.abc import Callable, Mapping
from ipaddress import IPv4Interface, IPv6Interface, ip_address
from typing import Final

import msgspec

from config.model import InterfaceAddress, IPAddress
from metallb_py.kernel.netlink import client
from metallb_py.kernel.timer import Timer

# linux/rtnetlink.h and linux/if_addr.h.
RTM_NEWADDR: Final = 20
RTM_DELADDR: Final = 21
RTM_GETADDR: Final = 22
RTMGRP_IPV4_IFADDR: Final = 0x10
RTMGRP_IPV6_IFADDR: Final = 0x100
IFA_ADDRESS: Final = 1
IFA_LOCAL: Final = 2
IFA_CACHEINFO: Final = 6
IFA_FLAGS: Final = 8
IFA_RT_PRIORITY: Final = 9
IFA_F_TEMPORARY: Final = 0x01
IFA_F_NODAD: Final = 0x02
IFA_F_DADFAILED: Final = 0x08
IFA_F_DEPRECATED: Final = 0x20
IFA_F_TENTATIVE: Final = 0x40
IFA_F_NOPREFIXROUTE: Final = 0x200
_IFADDRMSG: Final = struct.Struct("=BBBxI")

API_IP_METRIC: Final = struct.pack("=I", 6443)
"""The metric with which `metallb-py api-ip` marks its address."""
BATCH_S_PER_ADDRESS: Final = 1e-4
"""Readers scan all addresses after a change, so changes are batched for longer the more addresses there are."""
RESYNC_S: Final = 1.0

Addresses = Mapping[int, tuple[InterfaceAddress, ...]]
"""Usable addresses by interface index: first the preferred and lasting ones, then temporary ones, then deprecated ones."""


class AddressChange(msgspec.Struct, frozen=True):
    """The kernel's report of one address on the interface `index`. `address` is the packed IP and its prefix length.

    It is not usable once deleted, nor before duplicate address detection passed.
    """

    index: int
    address: tuple[bytes, int]
    usable: bool
    deprecated: bool
    temporary: bool
    """An IPv6 privacy address (RFC 8981), or a secondary IPv4 address."""
    api_ip: bool = False
    """Whether it is the API server's IP. That moves between nodes, so it is never usable as this node's address."""


_Entry = tuple[AddressChange, InterfaceAddress]


def read_change(kind: int, payload: bytes) -> AddressChange | None:
    """Decode a message about an IP address; None for any other."""
    if kind not in {RTM_NEWADDR, RTM_DELADDR}:
        return None
    family, prefix_length, flags, index = _IFADDRMSG.unpack_from(payload)
    attributes = client.read_attributes(payload[_IFADDRMSG.size :])
    packed = attributes.get(IFA_LOCAL) or attributes.get(IFA_ADDRESS)  # On a point-to-point link IFA_ADDRESS is the peer.
    if packed is None or family not in {socket.AF_INET, socket.AF_INET6}:
        return None
    usable = kind == RTM_NEWADDR and not flags & (IFA_F_TENTATIVE | IFA_F_DADFAILED)
    api_ip = prefix_length == 8 * len(packed) and attributes.get(IFA_RT_PRIORITY) == API_IP_METRIC
    deprecated = bool(flags & IFA_F_DEPRECATED)
    temporary = bool(flags & IFA_F_TEMPORARY)
    return AddressChange(index, (packed, prefix_length), usable and not api_ip, deprecated, temporary, api_ip)


def add_deprecated(index: int, address: IPAddress, lifetime_s: int, *, api_ip: bool = False) -> None:
    """Give an interface an address for a time. It has no route, and the kernel prefers every other one as a source."""
    flags = IFA_F_NOPREFIXROUTE
    if address.version == 6:
        flags |= IFA_F_NODAD
    message = host_address(index, address)
    message += client.attribute(IFA_FLAGS, struct.pack("=I", flags))
    message += client.attribute(IFA_CACHEINFO, struct.pack("=II8x", 0, lifetime_s))
    if api_ip:
        message += client.attribute(IFA_RT_PRIORITY, API_IP_METRIC)
    client.request(RTM_NEWADDR, message, client.NLM_F_CREATE | client.NLM_F_REPLACE)


def host_address(index: int, address: IPAddress) -> bytes:
    """Return the part of a request that names a /32 or /128 on an interface."""
    header = _IFADDRMSG.pack(client.FAMILIES[address.version], address.max_prefixlen, 0, index)
    return header + client.attribute(IFA_LOCAL, address.packed)


class AddressWatch:
    """Calls `publish` with all addresses and the deprecated ones among them, once they are known, and after changes."""

    def __init__(self, publish: Callable[[Addresses, frozenset[InterfaceAddress]], None]) -> None:
        self.api_ips: frozenset[IPAddress] = frozenset()
        """The API server's IPs that this node holds. They are not among the published addresses."""
        self._publish = publish
        self._known: dict[int, dict[tuple[bytes, int], _Entry]] = {}
        self._timer = Timer(self._flush)

    async def run(self) -> None:
        """Watch until cancelled. If the kernel had to drop notifications, list everything again."""
        while True:
            try:
                await self._watch()
            except OSError as error:
                if error.errno != errno.ENOBUFS:
                    raise
            finally:
                self._timer.cancel()
            await asyncio.sleep(RESYNC_S)

    async def _watch(self) -> None:
        with client.connect(groups=RTMGRP_IPV4_IFADDR | RTMGRP_IPV6_IFADDR) as notifications:
            consistent = await self._list()
            self._flush()
            if not consistent:
                return
            async for kind, _, payload in client.receive(notifications):
                changed = self._apply(kind, read_change(kind, payload))
                if changed and self._timer.at is None:
                    delay_s = BATCH_S_PER_ADDRESS * sum(map(len, self._known.values()))
                    self._timer.set(asyncio.get_running_loop().time() + delay_s)

    async def _list(self) -> bool:
        """Read all addresses; return False if they changed meanwhile, so that the kernel may have skipped some."""
        self._known = {}
        self.api_ips = frozenset()
        consistent = True
        async for kind, flags, payload in client.long_dump(RTM_GETADDR, bytes(_IFADDRMSG.size)):
            consistent &= not flags & client.NLM_F_DUMP_INTR
            self._apply(kind, read_change(kind, payload))
        return consistent

    def _apply(self, kind: int, change: AddressChange | None) -> bool:
        """Record a change, and return whether to publish it. The frequent renewals of the API server's IP are no change."""
        if change is None:
            return False
        packed, _ = change.address
        if change.api_ip:
            before = self.api_ips
            if kind == RTM_NEWADDR:
                self.api_ips = before | {ip_address(packed)}
            else:
                self.api_ips = before - {ip_address(packed)}
            return self.api_ips != before
        known = self._known.setdefault(change.index, {})
        if change.usable:
            address_type = IPv4Interface if len(packed) == 4 else IPv6Interface
            known[change.address] = (change, address_type(change.address))
        else:
            known.pop(change.address, None)
            if not known:
                del self._known[change.index]
        return True

    def _flush(self) -> None:
        by_index = {}
        deprecated: set[InterfaceAddress] = set()
        for index, known in self._known.items():
            ranked = sorted(known.values(), key=_preferred_first)
            by_index[index] = tuple(address for _, address in ranked)
            deprecated.update(address for change, address in ranked if change.deprecated)
        self._publish(by_index, frozenset(deprecated))


def _preferred_first(entry: _Entry) -> tuple[bool, bool]:
    change, _ = entry
    return (change.deprecated, change.temporary)
