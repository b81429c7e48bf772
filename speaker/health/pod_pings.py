"""Pings a Pod or its bridge through this node's kernel.

Replies wait in the socket until they are read, so a speaker that is short of CPU does not mistake its own delay for silence.
The kernel hands the socket only ICMP, so it costs other traffic nothing.
"""

from __future__ import annotations

import secrets
import socket
from collections.abc import Callable
from contextlib import suppress
from ipaddress import ip_address
from typing import Final, Protocol

from config.model import IPAddress
from speaker.gossip.hosts.host_sockets import echo_request

_FAMILY: Final = {4: socket.AF_INET, 6: socket.AF_INET6}
_ICMP: Final = {4: socket.IPPROTO_ICMP, 6: socket.IPPROTO_ICMPV6}
_TTL: Final = {4: (socket.IPPROTO_IP, socket.IP_TTL), 6: (socket.IPPROTO_IPV6, socket.IPV6_UNICAST_HOPS)}
_DEFAULT_TTL: Final = -1
"""It leaves the choice to the kernel."""
_MESSAGES_MAX: Final = 16
_IDENTIFIERS: Final = 1 << 15


class PodPing(Protocol):
    """One ICMP echo request that has been sent."""

    def answered(self) -> bool:
        """Return whether a reply has come since the last call."""

    def close(self) -> None:
        """Stop waiting for replies."""


type SendPodPing = Callable[[IPAddress], PodPing]
"""Pings an address. Raises OSError if no socket can be opened; a missing route is only silence."""


class PodPingSocket:
    """A PodPing with a raw socket of its own."""

    def __init__(self, address: IPAddress, *, ttl: int = _DEFAULT_TTL) -> None:
        self._address = address
        version = address.version
        self._socket = socket.socket(_FAMILY[version], socket.SOCK_RAW | socket.SOCK_NONBLOCK, _ICMP[version])
        # Pings with a fixed identifier would share one conntrack entry, and so pass a NetworkPolicy that was added later.
        identifier = 1 + secrets.randbelow(_IDENTIFIERS)
        with suppress(OSError):
            self._socket.connect((str(address), 0))
            self._socket.setsockopt(*_TTL[version], ttl)
            self._socket.send(echo_request(version, identifier))

    def answered(self) -> bool:
        """Return whether a reply has come since the last call."""
        with suppress(OSError):  # The queue is empty, or an ICMP error has come.
            for _ in range(_MESSAGES_MAX):
                _, (sender, *_) = self._socket.recvfrom(1)
                # The socket also holds the ICMP that other hosts sent before it was connected.
                if ip_address(sender) == self._address:
                    return True
        return False

    def close(self) -> None:
        """Close the socket."""
        self._socket.close()


def ping_one_hop(address: IPAddress) -> PodPing:
    """Ping an address so that no host routes the ping on. A tunnel counts as one hop."""
    return PodPingSocket(address, ttl=1)
