"""Probes the TCP port of a router whose session does not come up, because ExaBGP does not say why connecting fails.

The probe connects as ExaBGP does; on a timeout it retries with one setting changed at a time. It sends no data, and closes a
successful connection immediately.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import socket
import struct
from collections.abc import Awaitable, Callable
from typing import Final

from msgspec.structs import replace

from config.model import IPAddress
from metallb_py.kernel.netlink.tcp import connections_with
from speaker.bgp.model import Neighbor
from speaker.bgp.sessions.health import ConnectResult

TIMEOUT_S: Final = 4.0
"""The timeout of one connection attempt. The kernel needs 3 s to give up on ARP or NDP resolution."""
_TCP_MD5SIG: Final = 14  # linux/tcp.h; the socket module does not name these.
_IP_MINTTL: Final = 21
_IPV6_MINHOPCOUNT: Final = 73
_TTL_MAX: Final = 255
_UNREACHABLE_ERRNOS: Final = frozenset({errno.EHOSTUNREACH, errno.ENETUNREACH, errno.EHOSTDOWN, errno.ENETDOWN})

type Connect = Callable[[Neighbor, float], Awaitable[ConnectResult]]
"""Tries a router's BGP port once, with a timeout."""
type SourceTowards = Callable[[IPAddress, str], IPAddress | None]
"""Returns the source address that the kernel chooses for a router, through an interface if one is named."""


async def connect_by_tcp(neighbor: Neighbor, timeout_s: float) -> ConnectResult:
    """Connect once with this session's settings, and close the connection."""
    if connections_with(neighbor.peer, neighbor.port, neighbor.local, neighbor.interface):
        return ConnectResult.IN_USE  # A second connection from this node may end the existing one.
    family = socket.AF_INET if neighbor.peer.version == 4 else socket.AF_INET6
    with contextlib.ExitStack() as opened:
        try:
            sock = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
            opened.enter_context(sock)
            _prepare(sock, neighbor)
        except OSError as error:
            if neighbor.password and error.errno == errno.ENOPROTOOPT:
                return ConnectResult.NO_TCP_MD5
            return ConnectResult.IMPOSSIBLE
        try:
            async with asyncio.timeout(timeout_s):
                await asyncio.get_running_loop().sock_connect(sock, (str(neighbor.peer), neighbor.port))
        except TimeoutError:
            return ConnectResult.SILENT
        except ConnectionRefusedError:
            return ConnectResult.REFUSED
        except OSError as error:
            return ConnectResult.UNREACHABLE if error.errno in _UNREACHABLE_ERRNOS else ConnectResult.SILENT
    return ConnectResult.ACCEPTED


async def probe(neighbor: Neighbor, timeout_s: float = TIMEOUT_S, connect: Connect = connect_by_tcp) -> ConnectResult:
    """Connect with this session's settings and return the result; takes at most three times the timeout."""
    result = await connect(neighbor, timeout_s)
    if result is not ConnectResult.SILENT:
        return result
    # A wrong TTL or password makes packets vanish without an error. Each variant removes one of
    # these obstacles, and its key is the conclusion if the router then accepts.
    with_other_ttl = replace(neighbor, outgoing_ttl=_TTL_MAX, incoming_ttl=None)
    variants = {ConnectResult.ACCEPTED_WITH_OTHER_TTL: with_other_ttl}
    if neighbor.password:
        variants[ConnectResult.ACCEPTED_WITHOUT_PASSWORD] = replace(neighbor, password="")
    for conclusion, variant in variants.items():
        result = await connect(variant, timeout_s)
        if result is ConnectResult.ACCEPTED:
            return conclusion
        if result is not ConnectResult.SILENT:
            # The changed setting revealed another error. For example, the TCP reset from a closed port
            # has no MD5 signature, so only the try without a password sees it.
            return result
    return ConnectResult.SILENT


def _prepare(sock: socket.socket, neighbor: Neighbor) -> None:
    """Set the options that ExaBGP sets on its own socket."""
    ipv4 = neighbor.peer.version == 4
    if neighbor.interface:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, neighbor.interface.encode() + b"\0")
    if neighbor.password:
        sock.setsockopt(socket.IPPROTO_TCP, _TCP_MD5SIG, md5_key(neighbor.peer, neighbor.password.encode()))
    level = socket.IPPROTO_IP if ipv4 else socket.IPPROTO_IPV6
    if neighbor.outgoing_ttl is not None:
        sock.setsockopt(level, socket.IP_TTL if ipv4 else socket.IPV6_UNICAST_HOPS, neighbor.outgoing_ttl)
    if neighbor.incoming_ttl is not None:
        sock.setsockopt(level, _IP_MINTTL if ipv4 else _IPV6_MINHOPCOUNT, neighbor.incoming_ttl)
    if neighbor.local is not None:
        sock.bind((str(neighbor.local), 0))


def md5_key(peer: IPAddress, password: bytes) -> bytes:
    """Return the kernel's `struct tcp_md5sig` (linux/tcp.h): an address in 128 octets, and a key of at most 80."""
    if peer.version == 4:
        address = struct.pack("=HH4s", socket.AF_INET, 0, peer.packed)
    else:
        address = struct.pack("=HHI16sI", socket.AF_INET6, 0, 0, peer.packed, 0)
    # The fields: address, flags, prefix length, key length, interface index, key.
    return struct.pack("=128sBBHi80s", address, 0, 0, len(password), 0, password)
