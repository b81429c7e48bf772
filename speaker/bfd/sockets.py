"""The UDP sockets of BFD, with the ports, TTLs and DSCP of RFC 5881 sections 4 and 5 and RFC 5883 sections 3 and 5."""

from __future__ import annotations

import secrets
import socket
import struct
from collections.abc import Callable, Iterable, Iterator
from functools import cache, lru_cache
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final

from config.model import IPAddress
from metallb_kernel.netlink import client
from metallb_kernel.packets.sockets import attach
from speaker.bfd import kernel_filter
from speaker.bfd.hub import TTL, Datagram, Path

SOURCE_PORTS: Final = (49152, 65535)
"""The source ports of our packets (RFC 5881 section 4)."""
CONTROL_TRAFFIC: Final = 0xC0
"""The DSCP class of network control, CS6."""
_BIND_TRIES: Final = 20
_READ_BATCH: Final = 256
_DATAGRAM_MAX: Final = 512
_ANCILLARY_MAX: Final = 256
_PKTINFO4: Final = struct.Struct("i4s4s")
_PKTINFO6: Final = struct.Struct("16si")
_INT: Final = struct.Struct("i")
_TIMESPEC: Final = struct.Struct("ll")
_S_PER_NS: Final = 1e-9
_parse_address: Final = lru_cache(ip_address)


class _Linux:
    """Constants of ip(7) and socket(7) that the socket module does not name."""

    IP_PKTINFO = 8
    IP_RECVTTL = 12
    SO_TIMESTAMPNS = 35
    SO_ATTACH_REUSEPORT_CBPF = 51


class Listener:
    """A port in one address family, with a socket for urgent packets and one for routine ones (kernel_filter.py).

    A socket receives nothing from a VRF unless it is bound to it, so each `vrf` needs a listener next to the default one.

    Raises:
        OSError: the port is taken.
    """

    def __init__(self, family: socket.AddressFamily, port: int, vrf: str = "") -> None:
        self._port = port
        self.resolve_vrfs = False
        """Look up each packet's VRF: with net.ipv4.udp_l3mdev_accept=1 the default listener also gets packets of VRFs."""
        self.urgent = _open_listener(family)
        self.routine = _open_listener(family)
        try:
            self._bind_both(vrf)
            self.set_established(())
        except OSError:
            self.close()
            raise

    def _bind_both(self, vrf: str) -> None:
        """Bind the sockets to one port. Their order gives the indexes that the kernel filter returns."""
        if vrf:
            for sock in (self.urgent, self.routine):
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, vrf.encode())
            self._share_port()  # The listener of the default VRF has the port already.
            self.urgent.bind(("", self._port))
        else:
            # Bind before sharing, so that this fails if another BFD daemon has the port.
            self.urgent.bind(("", self._port))
            self._share_port()
        self.routine.setsockopt(socket.SOL_SOCKET, _Linux.SO_TIMESTAMPNS, 1)
        self.routine.bind(self.urgent.getsockname())

    def _share_port(self) -> None:
        for sock in (self.urgent, self.routine):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)

    def set_established(self, up: Iterable[int]) -> None:
        """Set the established sessions, by local discriminator, whose keepalives count as routine."""
        # read() caches the interface names and VRFs of routine packets. They can be trusted only
        # while the same sessions are up, so start with an empty cache.
        self._cached_ingress = cache(self._ingress)
        attach(self.urgent, kernel_filter.program(up), _Linux.SO_ATTACH_REUSEPORT_CBPF)

    def read(self, sock: socket.socket) -> Iterator[tuple[Datagram, float]]:
        """Yield the packets queued in a socket, each with its wall-clock arrival time, which is 0 for urgent ones."""
        ingress = self._cached_ingress if sock is self.routine else self._ingress
        for _ in range(_READ_BATCH):
            try:
                data, ancillary, _, source = sock.recvmsg(_DATAGRAM_MAX, _ANCILLARY_MAX)
            except BlockingIOError:
                return
            except OSError:  # An ICMP error of an earlier packet; the detection time decides.
                continue
            yield _datagram(data, ancillary, str(source[0]), self._port, ingress)

    def _ingress(self, index: int) -> tuple[str, str]:
        """Return the names of an interface and of its VRF."""
        try:
            interface = socket.if_indextoname(index)
            vrf = _master(index) if self.resolve_vrfs else ""
        except OSError:
            return "", ""
        return interface, vrf

    def close(self) -> None:
        """Close the sockets."""
        self.urgent.close()
        self.routine.close()


def _open_listener(family: socket.AddressFamily) -> socket.socket:
    """Return a socket that reports the TTL, destination and interface of each datagram."""
    sock = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    if family == socket.AF_INET:
        sock.setsockopt(socket.IPPROTO_IP, _Linux.IP_RECVTTL, 1)
        sock.setsockopt(socket.IPPROTO_IP, _Linux.IP_PKTINFO, 1)
    else:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVHOPLIMIT, 1)
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
    return sock


def vrf_of(path: Path) -> str:
    """Return the VRF in which the packets of a path arrive; empty for the default VRF."""
    if not path.interface:
        return ""
    if path.vrf:
        return path.vrf
    try:
        return _master(socket.if_nametoindex(path.interface))  # An unnumbered path names only its link.
    except OSError:  # dial() reports a missing link.
        return ""


def _master(index: int) -> str:
    """Return the master device of an interface, such as its VRF; empty if it has none."""
    _, _, attributes = client.link(index)
    master = attributes.get(client.IFLA_MASTER)
    if not master:
        return ""
    (master_index,) = _INT.unpack(master)
    return socket.if_indextoname(master_index)


def _datagram(
    data: bytes, ancillary: list[tuple[int, int, bytes]], source: str, port: int, ingress: Callable[[int], tuple[str, str]]
) -> tuple[Datagram, float]:
    """Return a datagram and its arrival time. `ingress` maps an interface index to its name and VRF."""
    ttl = 0
    index = 0
    destination = b"\0\0\0\0"
    arrived_at = 0.0
    for level, kind, value in ancillary:
        match level, kind:
            case (socket.IPPROTO_IP, socket.IP_TTL) | (socket.IPPROTO_IPV6, socket.IPV6_HOPLIMIT):
                (ttl,) = _INT.unpack_from(value)
            case (socket.IPPROTO_IP, _Linux.IP_PKTINFO):
                index, _, destination = _PKTINFO4.unpack_from(value)
            case (socket.IPPROTO_IPV6, socket.IPV6_PKTINFO):
                destination, index = _PKTINFO6.unpack_from(value)
            case (socket.SOL_SOCKET, _Linux.SO_TIMESTAMPNS):
                seconds, nanoseconds = _TIMESPEC.unpack_from(value)
                arrived_at = seconds + nanoseconds * _S_PER_NS
            case _:
                pass
    source_ip, _, _zone = source.partition("%")
    interface, vrf = ingress(index)
    datagram = Datagram(data, _parse_address(source_ip), _parse_address(destination), port, ttl, interface, vrf)
    return datagram, arrived_at


def dial(path: Path) -> socket.socket:
    """Return a socket that sends to the peer of a path from a port of RFC 5881 section 4. OSError when none is free."""
    family = socket.AF_INET6 if isinstance(path.peer, IPv6Address) else socket.AF_INET
    sock = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    try:
        if isinstance(path.peer, IPv4Address):
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, TTL)
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_TOS, CONTROL_TRAFFIC)
        else:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_UNICAST_HOPS, TTL)
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_TCLASS, CONTROL_TRAFFIC)
        if path.interface:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, path.interface.encode() + b"\0")
        _bind_random_port(sock, path)
        sock.connect(_sockaddr(path.peer, path.port, path.interface))
    except OSError:
        sock.close()
        raise
    return sock


def _bind_random_port(sock: socket.socket, path: Path) -> None:
    low, high = SOURCE_PORTS
    for _ in range(_BIND_TRIES):
        port = low + secrets.randbelow(high - low + 1)
        try:
            sock.bind(_sockaddr(path.local, port, path.interface))
        except OSError as error:
            last_error = error
        else:
            return
    raise last_error


def _sockaddr(address: IPAddress | None, port: int, interface: str) -> tuple[str, int] | tuple[str, int, int, int]:
    """Return the argument for bind() or connect(); None is the wildcard address."""
    if address is None:
        return "", port
    needs_scope = address.version == 6 and address.is_link_local
    if needs_scope and interface:
        return str(address), port, 0, socket.if_nametoindex(interface)
    return str(address), port
