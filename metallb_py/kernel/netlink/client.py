"""A small netlink(7) client, used where pyroute2 (routing.py) does not fit.

pyroute2 is too slow for tens of thousands of addresses, routes or set elements, and adds 9 MiB to the api-ip and BFD processes.
The kernel answers a request within the system call, so there is nothing to wait for.
"""

from __future__ import annotations

import asyncio
import os
import socket
import struct
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager, suppress
from typing import Final

# linux/netlink.h, linux/rtnetlink.h and linux/if_link.h.
NLM_F_REQUEST: Final = 0x1
NLM_F_ACK: Final = 0x4
NLM_F_DUMP_INTR: Final = 0x10
NLM_F_DUMP: Final = 0x300
NLM_F_REPLACE: Final = 0x100
NLM_F_CREATE: Final = 0x400
IFLA_ADDRESS: Final = 1
IFLA_MASTER: Final = 10
IFLA_LINKINFO: Final = 18
IFF_LOWER_UP: Final = 0x10000
RTM_GETLINK: Final = 18
_NLA_F_NESTED: Final = 0x8000
_NLMSG_ERROR: Final = 2
_NLMSG_DONE: Final = 3
_NLM_F_ACK_TLVS: Final = 0x200
_NLMSGERR_ATTR_MSG: Final = 1
_SOL_NETLINK: Final = 270
_CAP_ACK: Final = 10
_EXT_ACK: Final = 11
_GET_STRICT_CHK: Final = 12
_NLMSGHDR: Final = struct.Struct("=IHH8x")
_RTATTR: Final = struct.Struct("=HH")
IFINFOMSG: Final = struct.Struct("=xxHiI4x")

FAMILIES: Final = {4: socket.AF_INET, 6: socket.AF_INET6}
MESSAGES_PER_TURN: Final = 256
"""How many messages to handle before ARP replies and memberlist get their turn."""

type Message = tuple[int, int, bytes]
"""Type, flags and payload."""


@contextmanager
def connect(protocol: int = socket.NETLINK_ROUTE, groups: int = 0) -> Iterator[socket.socket]:
    """Open a socket that gets the notifications of these multicast groups."""
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, protocol) as netlink:
        netlink.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 22)  # The kernel caps it at net.core.rmem_max.
        with suppress(OSError):  # Since Linux 4.20, these make the kernel explain an error and filter a dump.
            for option in (_CAP_ACK, _EXT_ACK, _GET_STRICT_CHK):
                netlink.setsockopt(_SOL_NETLINK, option, 1)
        netlink.bind((0, groups))
        yield netlink


def pack(kind: int, flags: int, payload: bytes) -> bytes:
    """Return a message with its header."""
    return _NLMSGHDR.pack(_NLMSGHDR.size + len(payload), kind, flags) + payload


def exchange(netlink: socket.socket, kind: int, payload: bytes, flags: int = 0) -> Iterator[Message]:
    """Send a request, and yield the replies up to the acknowledgment or the end of the dump."""
    netlink.send(pack(kind, NLM_F_REQUEST | flags, payload))
    yield from replies(netlink)


def replies(netlink: socket.socket) -> Iterator[Message]:
    """Yield the replies to what was sent, up to the acknowledgment or the end of the dump."""
    while True:
        for message in _split(netlink.recv(1 << 16)):
            if message[0] in {_NLMSG_DONE, _NLMSG_ERROR}:
                _raise_error(*message)
                return
            yield message


def request(kind: int, payload: bytes, flags: int = 0, protocol: int = socket.NETLINK_ROUTE) -> bytes:
    """Return the payload of the reply to a request."""
    with connect(protocol) as netlink:
        return b"".join(reply for _, _, reply in exchange(netlink, kind, payload, flags | NLM_F_ACK))


def dump(kind: int, payload: bytes, protocol: int = socket.NETLINK_ROUTE) -> Iterator[Message]:
    """Yield the messages of a dump. A payload of zeros asks for all families."""
    with connect(protocol) as netlink:
        yield from exchange(netlink, kind, payload, NLM_F_DUMP)


async def long_dump(kind: int, payload: bytes) -> AsyncIterator[Message]:
    """Like dump(), but let other tasks run in between."""
    for count, message in enumerate(dump(kind, payload), 1):
        yield message
        if count % MESSAGES_PER_TURN == 0:
            await asyncio.sleep(0)


async def receive(netlink: socket.socket) -> AsyncIterator[Message]:
    """Yield notifications until cancelled."""
    while True:
        for _ in range(MESSAGES_PER_TURN):
            datagram = await asyncio.get_running_loop().sock_recv(netlink, 1 << 16)
            for message in _split(datagram):
                yield message
        await asyncio.sleep(0)


def link(index: int) -> tuple[int, int, dict[int, bytes]]:
    """Return the hardware type, flags and attributes of an interface."""
    reply = request(RTM_GETLINK, IFINFOMSG.pack(0, index, 0))
    kind, _, flags = IFINFOMSG.unpack_from(reply)
    return kind, flags, read_attributes(reply[IFINFOMSG.size :])


def read_attributes(data: bytes) -> dict[int, bytes]:
    """Return the values of consecutive attributes, by type."""
    values = {}
    offset = 0
    while offset < len(data):
        length, kind = _RTATTR.unpack_from(data, offset)
        values[kind] = data[offset + _RTATTR.size : offset + length]
        offset += aligned(max(length, _RTATTR.size))
    return values


def c_string(text: str) -> bytes:
    """Return a text as the value of an attribute."""
    return text.encode() + b"\0"


def attribute(kind: int, value: bytes) -> bytes:
    """Return an attribute for a request."""
    header = _RTATTR.pack(_RTATTR.size + len(value), kind)
    return header + value.ljust(aligned(len(value)), b"\0")


def nested(kind: int, attributes: bytes) -> bytes:
    """Return an attribute that is marked as holding further ones."""
    return attribute(kind | _NLA_F_NESTED, attributes)


def aligned(length: int) -> int:
    """Round up to netlink's alignment."""
    return (length + 3) & ~3


def _split(datagram: bytes) -> Iterator[Message]:
    offset = 0
    while offset < len(datagram):
        length, kind, flags = _NLMSGHDR.unpack_from(datagram, offset)
        yield kind, flags, datagram[offset + _NLMSGHDR.size : offset + length]
        offset += aligned(max(length, _NLMSGHDR.size))


def _raise_error(kind: int, flags: int, payload: bytes) -> None:
    """Raise OSError if the last message of a reply reports one."""
    (negative_errno,) = struct.unpack_from("=i", payload)
    if not negative_errno:
        return
    number = -negative_errno
    explanation = None
    if flags & _NLM_F_ACK_TLVS:
        start = 4 + _NLMSGHDR.size if kind == _NLMSG_ERROR else 4  # An acknowledgment quotes the request's header.
        explanation = read_attributes(payload[start:]).get(_NLMSGERR_ATTR_MSG)
    if explanation:
        raise OSError(number, explanation.rstrip(b"\0").decode(errors="replace"))
    raise OSError(number, os.strerror(number))
