"""Checks over netlink whether this node could reply to a client behind a router. Nothing is sent but ARP or NDP for the gateway."""

from __future__ import annotations

import errno
import socket
import struct
from enum import Enum, auto
from typing import Final

from config.model import IPAddress
from speaker.layer2.host.addresses import ask, attribute, read_attributes
from speaker.layer2.host.gateways import RTA_GATEWAY, RTA_OIF, RTM_GETROUTE, RTMSG_SIZE

# linux/netlink.h, linux/rtnetlink.h and linux/neighbour.h.
RTM_NEWNEIGH, RTM_GETNEIGH = 28, 30
NLM_F_CREATE, NTF_USE = 0x400, 0x1
RTA_DST = NDA_DST = 1
NUD_VALID: Final = 0xDE
_NDMSG: Final = struct.Struct("=B3x4sHBx")
_NO_ROUTE: Final = frozenset({errno.ENETUNREACH, errno.EHOSTUNREACH, errno.EACCES, errno.EINVAL})
"""The errors of a lookup that finds no route, or one of the types unreachable, prohibit and blackhole."""


class ReturnRoute(Enum):
    """The result of a check."""

    USABLE = auto()
    MISSING = auto()
    UNRESOLVED = auto()
    """The kernel lacks the gateway's MAC address, and has been told to ask for it."""


def check(client: IPAddress) -> ReturnRoute:
    """Look up the route to a client, and the neighbor entry of its gateway.

    Raises:
        OSError: the kernel did not say, or the process lacks CAP_NET_ADMIN.
    """
    family = socket.AF_INET if client.version == 4 else socket.AF_INET6
    lookup = bytes((family, client.max_prefixlen)).ljust(RTMSG_SIZE, b"\0") + attribute(RTA_DST, client.packed)
    try:
        route = read_attributes(ask(RTM_GETROUTE, lookup)[RTMSG_SIZE:])
    except OSError as error:
        if error.errno in _NO_ROUTE:
            return ReturnRoute.MISSING
        raise
    if RTA_GATEWAY not in route:
        return ReturnRoute.USABLE
    link, gateway = route[RTA_OIF], attribute(NDA_DST, route[RTA_GATEWAY])
    try:
        _, _, state, _ = _NDMSG.unpack_from(ask(RTM_GETNEIGH, _NDMSG.pack(family, link, 0, 0) + gateway))
    except FileNotFoundError:
        state = 0
    if state & NUD_VALID:
        return ReturnRoute.USABLE
    ask(RTM_NEWNEIGH, _NDMSG.pack(family, link, 0, NTF_USE) + gateway, NLM_F_CREATE)
    return ReturnRoute.UNRESOLVED
