"""Finds the next hops to which a router forwarded each TCP connection, from a packet capture.

When the next hops of a router change during a connection, the rest of it may go to another node, which does not know it and
resets it. lab.scenarios.bgp uses this to tell such resets from other failures. Pure. Sources: RFC 2992 (ECMP), RFC 9293 section
3.1.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from typing import Final

import msgspec

_ETHERNET_SIZE: Final = 14
_TCP: Final = struct.Struct("!HHIIBB")
_SYN: Final = 0x02


class Connection(msgspec.Struct, kw_only=True):
    """A connection from a port of the client: when its first packet was forwarded, and to which MAC addresses, in order."""

    at: float
    port: int
    hops: list[str]


def forwarded(frames: Iterable[tuple[float, bytes]]) -> list[Connection]:
    """Return the TCP connections over IPv4 from one client to one service in a router's forwarded frames, oldest first."""
    connections: list[Connection] = []
    latest_by_port: dict[int, tuple[int, Connection]] = {}
    for at, frame in frames:
        start = _ETHERNET_SIZE + 4 * (frame[_ETHERNET_SIZE] & 0x0F)
        port, _, sequence, _, _, flags = _TCP.unpack_from(frame, start)
        first_sequence, connection = latest_by_port.get(port, (None, None))
        if connection is None or (flags & _SYN and sequence != first_sequence):  # A new SYN: the port is reused.
            connection = Connection(at=at, port=port, hops=[])
            latest_by_port[port] = (sequence, connection)
            connections.append(connection)
        hop = frame[:6].hex(":")
        if hop not in connection.hops:
            connection.hops.append(hop)
    return connections
