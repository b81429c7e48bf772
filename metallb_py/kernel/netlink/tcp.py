"""Lists and aborts this node's TCP connections (sock_diag(7)). Listing needs no privilege."""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterator
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final, NamedTuple

from metallb_py.kernel.netlink.client import FAMILIES, dump, request

# linux/sock_diag.h and linux/inet_diag.h.
_NETLINK_SOCK_DIAG: Final = 4
_SOCK_DIAG_BY_FAMILY: Final = 20
_SOCK_DESTROY: Final = 21
ESTABLISHED: Final = 1 << 1
SYN_SENT: Final = 1 << 2
_REQUEST: Final = struct.Struct("=BBxxI48s")
"""inet_diag_req_v2: family, protocol, states and socket ID. The ID starts with the two ports."""
_REPLY: Final = struct.Struct("=6x2s16s16sI20xII")
"""inet_diag_msg: the fields of SocketInfo after `socket_id`."""
_SOCKET_ID_IN_REPLY: Final = slice(4, 52)

Address = IPv4Address | IPv6Address


class SocketInfo(NamedTuple):
    """A socket as the kernel lists it. Port and IPs stay packed, because an API server has thousands.

    The IPs have 16 bytes. An IPv4 socket uses the first four.
    """

    socket_id: bytes
    remote_port: bytes
    local_ip: bytes
    remote_ip: bytes
    interface: int
    uid: int
    inode: int


class Connection(NamedTuple):
    """A socket. `interface` is the index of the device that it is bound to, or 0."""

    local: Address
    remote: Address
    interface: int
    uid: int
    inode: int


def source_towards(peer: Address, interface: str) -> Address | None:
    """Return the source address that the kernel chooses for a peer, through this interface if given; None without a route."""
    try:
        with socket.socket(FAMILIES[peer.version], socket.SOCK_DGRAM) as lookup:  # Nothing is sent.
            if interface:
                lookup.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, interface.encode())
            lookup.connect((str(peer), 179))  # BGP's port.
            return ip_address(lookup.getsockname()[0])
    except OSError:
        return None


def connections_with(peer: Address, port: int, source: Address | None, interface: str) -> list[Connection]:
    """Return the connections between two addresses that have this port at either end; none if the kernel cannot list them.

    `source` None is the address that the kernel would choose.
    """
    source = source or source_towards(peer, interface)
    try:
        connections = list(_established(remote_port=port))
        if source != peer:  # Otherwise these are the other ends of the same connections.
            connections += _established(local_port=port)
        if peer.version == 6 and peer.is_link_local:  # Other links may have the same addresses.
            index = socket.if_nametoindex(interface)
            connections = [connection for connection in connections if connection.interface == index]
    except OSError:
        return []
    return [connection for connection in connections if (connection.local, connection.remote) == (source, peer)]


def list_sockets(family: int, states: int, local_port: int = 0, remote_port: int = 0) -> Iterator[SocketInfo]:
    """Yield the sockets of an address family that are in any of these states. Port 0 matches all."""
    ports = local_port.to_bytes(2) + remote_port.to_bytes(2)
    query = _REQUEST.pack(family, socket.IPPROTO_TCP, states, ports)
    for _, _, reply in dump(_SOCK_DIAG_BY_FAMILY, query, _NETLINK_SOCK_DIAG):
        yield SocketInfo(reply[_SOCKET_ID_IN_REPLY], *_REPLY.unpack_from(reply))


def abort(family: int, socket_id: bytes) -> None:
    """Abort a connection. That needs CAP_NET_ADMIN and a kernel with CONFIG_INET_DIAG_DESTROY."""
    payload = _REQUEST.pack(family, socket.IPPROTO_TCP, 0, socket_id)
    request(_SOCK_DESTROY, payload, protocol=_NETLINK_SOCK_DIAG)


def _established(*, local_port: int = 0, remote_port: int = 0) -> Iterator[Connection]:
    for family in FAMILIES.values():
        for info in list_sockets(family, ESTABLISHED, local_port, remote_port):
            local = _address(family, info.local_ip)
            remote = _address(family, info.remote_ip)
            yield Connection(local, remote, info.interface, info.uid, info.inode)


def _address(family: int, octets: bytes) -> Address:
    if family == socket.AF_INET:
        return IPv4Address(octets[:4])
    address = IPv6Address(octets)
    return address.ipv4_mapped or address
