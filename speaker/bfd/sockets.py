"""The UDP sockets on which BFD receives. sender.py opens those from which it sends.

Each port has two sockets, and kernel_filter.py sorts the packets between them:

* A routine packet only says that an established session is still up. It stays queued until the
  process wakes for another reason, so the kernel stamps it with its arrival time.
* Every other packet is urgent. It wakes the process and is read at once, so it needs no timestamp.

A packet's ingress is the interface and the VRF through which it arrived. Looking up their names
takes system calls. Nearly all packets are routine, so for those the names are cached.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Callable, Iterable, Iterator
from functools import cache, lru_cache
from ipaddress import ip_address
from typing import Final, NamedTuple

from metallb_py.kernel.netlink import client
from metallb_py.kernel.packets.sockets import attach
from speaker.bfd import kernel_filter
from speaker.bfd.hub import BfdPath, Datagram

_READ_BATCH: Final = 256
_DATAGRAM_MAX: Final = 512
_ANCILLARY_MAX: Final = 256
_PKTINFO4: Final = struct.Struct("i4s4s")  # in_pktinfo: interface index, local address, destination
_PKTINFO6: Final = struct.Struct("16si")  # in6_pktinfo: destination, interface index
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


class Arrival(NamedTuple):
    """A received BFD packet. `wall_time` is the kernel's timestamp, or 0 for a packet that was read at once."""

    datagram: Datagram
    wall_time: float


class _Ingress(NamedTuple):
    interface: str
    vrf: str


class ListeningPort:
    """A listening BFD port with two sockets: `routine` for keepalives, which may wait, and `urgent` for all other packets.

    A socket receives nothing from a VRF unless it is bound to it, so each `vrf` needs a listener next to the default one.

    Raises:
        OSError: the port is taken.
    """

    def __init__(self, family: socket.AddressFamily, port: int, vrf: str = "") -> None:
        self._port = port
        self.resolve_vrfs = False
        """Whether to look up each packet's VRF. engine.py turns this on when a session uses a VRF.

        The socket alone does not tell: with net.ipv4.udp_l3mdev_accept=1, the default listener gets packets of VRFs too.
        """
        self._cached_ingress = cache(self._ingress)
        self.urgent = _open_listener(family)
        self.routine = _open_listener(family)
        try:
            self._bind_both(vrf)
            self.set_established(())
        except OSError:
            self.close()
            raise

    def _bind_both(self, vrf: str) -> None:
        """Bind both sockets to the BFD port. `urgent` goes first, because the BPF filter selects a socket by bind order."""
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
        """Update the BPF filter so that keepalives of established sessions are queued without waking the process.

        `up` has the local discriminators of those sessions.
        """
        # A cached name goes stale when its interface is renamed or moves to another VRF.
        # A session that has just come up must not have its packets discarded because of an old name.
        self._cached_ingress.cache_clear()
        attach(self.urgent, kernel_filter.program(up), _Linux.SO_ATTACH_REUSEPORT_CBPF)  # It applies to both sockets.

    def read(self, sock: socket.socket) -> Iterator[Arrival]:
        """Yield the packets queued in `sock`, which is `self.urgent` or `self.routine`."""
        ingress = self._cached_ingress if sock is self.routine else self._ingress
        for _ in range(_READ_BATCH):
            try:
                data, ancillary, _, source = sock.recvmsg(_DATAGRAM_MAX, _ANCILLARY_MAX)
            except BlockingIOError:
                return
            except OSError:  # An ICMP error of an earlier packet; the detection time decides.
                continue
            yield _parse_arrival(data, ancillary, str(source[0]), self._port, ingress)

    def _ingress(self, index: int) -> _Ingress:
        """Return the names of an interface and of its VRF."""
        try:
            interface = socket.if_indextoname(index)
            vrf = _master(index) if self.resolve_vrfs else ""
        except OSError:
            return _Ingress(interface="", vrf="")
        return _Ingress(interface, vrf)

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


def vrf_of(path: BfdPath) -> str:
    """Return the VRF in which the packets of a path arrive; empty for the default VRF."""
    if not path.interface:
        return ""
    if path.vrf:
        return path.vrf
    try:
        return _master(socket.if_nametoindex(path.interface))  # An unnumbered path names only its link.
    except OSError:  # sender.dial() reports a missing link.
        return ""


def _master(index: int) -> str:
    """Return the master device of an interface, such as its VRF; empty if it has none."""
    _, _, attributes = client.link(index)
    master = attributes.get(client.IFLA_MASTER)
    if not master:
        return ""
    (master_index,) = _INT.unpack(master)
    return socket.if_indextoname(master_index)


def _parse_arrival(
    data: bytes, ancillary: list[tuple[int, int, bytes]], source: str, port: int, ingress: Callable[[int], _Ingress]
) -> Arrival:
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
    return Arrival(datagram, arrived_at)
