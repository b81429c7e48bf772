"""Opens, lists and aborts this node's TCP connections on the IP (sock_diag(7)), and resets those of a previous holder."""

from __future__ import annotations

import asyncio
import errno
import socket
import struct
from collections.abc import Iterable, Iterator
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

from api_ip.heartbeat import Client
from config.model import IPAddress
from metallb_py.kernel.netlink import tcp
from metallb_py.kernel.netlink.client import FAMILIES
from metallb_py.kernel.packets.syn import Flow, syn_ack_segment

_PORT_BYTES: Final = 2
_MAPPED: Final = bytes(10) + b"\xff\xff"
"""How an IPv4 address begins in an IPv6 socket, which is what the API server listens on."""

Socket = tuple[int, bytes]
"""Family and inet_diag_sockid."""


def clients(ip: IPAddress, port: int) -> list[Client]:
    """Return the clients that are connected to the IP and port, except this node's own."""
    own_ip = ip.packed
    peers = (peer for _, peer in _sockets(ip, port, tcp.ESTABLISHED))
    return [peer for peer in peers if not peer.startswith(own_ip)]


async def try_connect(ip: IPAddress, port: int, timeout_s: float, interface: str = "") -> OSError | None:
    """Try a TCP handshake; return its error, or None if it works.

    An RST takes the place of the handshake's last ACK, so the API server logs nothing.
    With `interface`, the kernel ignores the routes through other interfaces.
    """
    try:
        with socket.socket(FAMILIES[ip.version]) as client:
            client.settimeout(0)
            if interface:
                client.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, interface.encode())
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)  # Holds the last ACK back.
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("=ii", 1, 0))  # Closing sends an RST.
            async with asyncio.timeout(timeout_s):
                await asyncio.get_running_loop().sock_connect(client, (str(ip), port))
    except OSError as error:
        return error
    return None


def involving(ip: IPAddress) -> set[Socket]:
    """Return every connection from or to the IP.

    That includes those of local clients, which no RST would reach after a move.
    """
    return {connection for connection, _ in _sockets(ip, 0, tcp.ESTABLISHED | tcp.SYN_SENT)}


def abort(sockets: Iterable[Socket]) -> dict[Socket, str]:
    """Abort connections; return the errors of those to try again, as on a kernel without CONFIG_INET_DIAG_DESTROY."""
    errors = {}
    for family, socket_id in sockets:
        try:
            tcp.abort(family, socket_id)
        except OSError as error:
            if error.errno not in {errno.ENOENT, errno.ESTALE}:  # Otherwise it has closed meanwhile.
                errors[family, socket_id] = str(error)
            if error.errno == errno.EOPNOTSUPP:  # The others would fail too, and at every retry.
                break
    return errors


def reset(ip: IPAddress, port: int, stranded: Iterable[Client]) -> None:
    """Send each client a SYN-ACK. It replies with an ACK (RFC 5961), which our kernel resets unless it has the connection."""
    with socket.socket(FAMILIES[ip.version], socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.IPPROTO_TCP) as raw:
        raw.bind((str(ip), 0))
        for client in stranded:
            client_ip, client_port = _unpack(client)
            flow = Flow(b"", b"", ip, client_ip, port, client_port)
            with suppress(OSError):  # There is no route to this client.
                raw.sendto(syn_ack_segment(flow), (str(flow.target), 0))


def _unpack(client: Client) -> tuple[IPAddress, int]:
    """Return a client's IP and port."""
    packed_ip = client[:-_PORT_BYTES]
    packed_port = client[-_PORT_BYTES:]
    return ip_address(packed_ip), int.from_bytes(packed_port)


def _sockets(ip: IPAddress, port: int, states: int) -> Iterator[tuple[Socket, Client]]:
    """Yield each socket that has the IP at either end, on a local port (0 is any), with its peer."""
    packed_by_family = {FAMILIES[ip.version]: ip.packed}
    if ip.version == 4:
        packed_by_family[socket.AF_INET6] = _MAPPED + ip.packed
    for family, packed in packed_by_family.items():
        ip_end = len(packed)
        ip_start = ip_end - len(ip.packed)
        for info in tcp.list_sockets(family, states, local_port=port):
            if info.local_ip.startswith(packed) or info.remote_ip.startswith(packed):
                peer = info.remote_ip[ip_start:ip_end] + info.remote_port
                yield (family, info.socket_id), peer
