"""Finds the interface for the IP, and binds the IP to it (rtnetlink(7)). Binding needs CAP_NET_ADMIN."""

from __future__ import annotations

import errno
import socket
import struct
from typing import Final, NamedTuple

import msgspec

from config.model import IPAddress
from metallb_py.kernel.netlink import addresses, client
from metallb_py.kernel.netlink.addresses import RTM_DELADDR, RTM_GETADDR, RTM_NEWADDR, AddressChange, read_change
from metallb_py.kernel.netlink.client import FAMILIES

# linux/if.h and linux/if_arp.h.
_IFF_RUNNING: Final = 0x40
_IFF_NOARP: Final = 0x80
_ARPHRD_ETHER: Final = 1
_LOOPBACK_INDEX: Final = 1


class Link(NamedTuple):
    """`mac` is empty unless the interface is Ethernet with ARP. `master` is the bridge or bond that takes its frames, or 0."""

    mac: bytes
    carrier: bool
    master: int


class _Candidate(NamedTuple):
    """An interface whose subnet contains the IP. The fields are in the order of their weight, and the lowest value wins."""

    is_port: bool
    host_bits: int
    no_carrier: bool
    link_index: int


class Snapshot(msgspec.Struct, frozen=True):
    """The state of the interface. `source` is one of the node's own addresses on it, packed."""

    mac: bytes
    fault: str
    """Why no client can use the IP on this interface, if so."""
    displaced: bool
    """Whether the node's address may have moved to another interface."""
    in_subnet: bool
    """Whether the node has an address in the IP's subnet here."""
    source: bytes | None
    bound: bool
    bound_first: bool
    """Whether the IP is listed before all of the node's own addresses."""
    bound_by_other_program: bool


class Interface:
    """The named interface, or else the one with the smallest subnet that contains the IP. Every method may raise OSError."""

    def __init__(self, ip: IPAddress, name: str) -> None:
        self._ip = ip
        self._wanted = name
        self.index = self._choose()
        self.name = socket.if_indextoname(self.index)

    def superseded(self) -> bool:
        """Return whether another interface would be chosen now."""
        try:
            return self._choose() != self.index
        except OSError:  # There is none, so the address may come back here.
            return False

    def snapshot(self) -> Snapshot:
        """Read the current state."""
        mac, carrier, master = read_link(self.index)
        if not mac:
            raise OSError(f"{self.name} is not an Ethernet interface with ARP")
        on_link = self._addresses(self.index)
        on_loopback = self._addresses(_LOOPBACK_INDEX)
        bindings = [address for address in on_link + on_loopback if _packed(address) == self._ip.packed]
        own_addresses = [address for address in on_link if address not in bindings]
        source = next((_packed(address) for address in own_addresses if address.usable), None)
        in_subnet = any(self._contains_ip(address) for address in on_link)
        belongs_here = in_subnet or bool(self._wanted)
        displaced = bool(master) or not belongs_here
        lacks_ndp_source = self._ip.version == 6 and source is None
        fault = ""
        if master:
            fault = f"{self.name} is a port of a bridge or bond"
        elif displaced or not carrier or lacks_ndp_source:
            fault = f"{self.name} has no carrier or no address"
        return Snapshot(
            mac=mac,
            fault=fault,
            displaced=displaced,
            in_subnet=in_subnet,
            source=source,
            bound=any(address.api_ip for address in bindings),
            bound_first=source is not None and on_link[0] in bindings,
            bound_by_other_program=not all(address.api_ip for address in bindings),
        )

    def bind(self, lifetime_s: int) -> None:
        """Add the IP as a deprecated address, or renew its lifetime."""
        addresses.add_deprecated(self.index, self._ip, lifetime_s, api_ip=True)

    def unbind(self) -> None:
        """Remove the IP, unless it is gone already."""
        try:
            client.request(RTM_DELADDR, addresses.host_address(self.index, self._ip))
        except OSError as error:
            if error.errno != errno.EADDRNOTAVAIL:
                raise

    def _addresses(self, index: int = 0) -> list[AddressChange]:
        """Return the addresses of the IP's family on one interface, or on all."""
        replies = client.dump(RTM_GETADDR, struct.pack("=B3xI", FAMILIES[self._ip.version], index))
        listed = []
        for kind, _, data in replies:
            address = read_change(kind, data)
            if address and index in {0, address.index}:
                listed.append(address)
        return listed

    def _contains_ip(self, address: AddressChange) -> bool:
        packed, length = address.address
        host_bits = self._ip.max_prefixlen - length
        return host_bits > 0 and int.from_bytes(packed) >> host_bits == int(self._ip) >> host_bits

    def _choose(self) -> int:
        """Return the index of the interface. A named one is passed over if it is a port of a bridge, which gets its frames."""
        if self._wanted:
            named = socket.if_nametoindex(self._wanted)
            if not read_link(named).master:
                return named
        candidates = []
        for address in self._addresses():
            if not self._contains_ip(address):
                continue
            link = read_link(address.index)
            if link.mac:
                _, length = address.address
                host_bits = self._ip.max_prefixlen - length
                candidates.append(_Candidate(bool(link.master), host_bits, not link.carrier, address.index))
        if not candidates:
            raise OSError(f"no Ethernet interface has a subnet that contains {self._ip}")
        return min(candidates).link_index


def _packed(address: AddressChange) -> bytes:
    packed, _ = address.address
    return packed


def check_permission() -> None:
    """Raise PermissionError without CAP_NET_ADMIN, so that a standby does not find out only when it is needed."""
    try:
        client.request(RTM_NEWADDR, struct.pack("=B7x", socket.AF_INET))  # Invalid: it has no address.
    except OSError as error:
        if isinstance(error, PermissionError):
            raise


def read_link(index: int) -> Link:
    """Return the state of an interface."""
    kind, flags, attributes = client.link(index)
    ethernet = kind == _ARPHRD_ETHER and not flags & _IFF_NOARP
    in_vrf = b"vrf\0" in attributes.get(client.IFLA_LINKINFO, b"")  # A VRF is a master too, but leaves the frames to its ports.
    (master,) = struct.unpack("=I", attributes.get(client.IFLA_MASTER, bytes(4)))
    return Link(
        mac=attributes[client.IFLA_ADDRESS] if ethernet else b"",
        carrier=bool(flags & _IFF_RUNNING),
        master=0 if in_vrf else master,
    )
