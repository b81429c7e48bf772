"""Pings a Pod through this node's kernel, and tells who has replied: the Pod, or the sender of an ICMP error.

Replies wait in the socket until they are read, so a speaker that is short of CPU does not mistake its own delay for silence.
The kernel hands the socket only ICMP, so it costs other traffic nothing.
"""

from __future__ import annotations

import secrets
import socket
from collections.abc import Callable, Iterator
from contextlib import suppress
from ipaddress import ip_address
from typing import Final, Protocol, TypeAlias

from config.model import IPAddress
from speaker.gossip.hosts.host_sockets import echo_request

_FAMILY: Final = {4: socket.AF_INET, 6: socket.AF_INET6}
_ICMP: Final = {4: socket.IPPROTO_ICMP, 6: socket.IPPROTO_ICMPV6}
_RECEIVE_ERRORS: Final = {4: (socket.IPPROTO_IP, 11), 6: (socket.IPPROTO_IPV6, 25)}
"""IP_RECVERR and IPV6_RECVERR."""
_TTL: Final = {4: (socket.IPPROTO_IP, socket.IP_TTL), 6: (socket.IPPROTO_IPV6, socket.IPV6_UNICAST_HOPS)}
_DEFAULT_TTL: Final = -1
"""It leaves the choice to the kernel."""
_OFFENDER: Final = {4: slice(20, 24), 6: slice(24, 40)}
"""The sender of an error, in the sockaddr that follows `struct sock_extended_err`. It is zero for a local error."""
_CONTROL_BYTES: Final = 256
_MESSAGES_MAX: Final = 16
_IDENTIFIERS: Final = 1 << 15


class PodPing(Protocol):
    """One ICMP echo request that has been sent."""

    def senders(self) -> list[IPAddress]:
        """Return who has sent a reply or an error since the last call."""

    def close(self) -> None:
        """Stop waiting for replies."""


SendPodPing: TypeAlias = Callable[[IPAddress], PodPing]
"""Pings an address. Raises OSError if no socket can be opened; a missing route is only silence."""


class PodPingSocket:
    """A PodPing with a raw socket of its own."""

    def __init__(self, address: IPAddress, *, ttl: int = _DEFAULT_TTL) -> None:
        self._address = address
        self._version = address.version
        self._socket = socket.socket(_FAMILY[self._version], socket.SOCK_RAW | socket.SOCK_NONBLOCK, _ICMP[self._version])
        # With a fixed identifier, conntrack would let the pings of some nodes through a policy that came later.
        identifier = 1 + secrets.randbelow(_IDENTIFIERS)
        with suppress(OSError):
            self._socket.connect((str(address), 0))
            self._socket.setsockopt(*_RECEIVE_ERRORS[self._version], 1)
            self._socket.setsockopt(*_TTL[self._version], ttl)
            self._socket.send(echo_request(self._version, identifier))

    def senders(self) -> list[IPAddress]:
        """Return who has sent a reply or an error since the last call."""
        senders = list(self._error_senders())  # First, because a pending error fails an ordinary read.
        if self._has_reply():
            senders.append(self._address)
        return senders

    def _error_senders(self) -> Iterator[IPAddress]:
        with suppress(OSError):  # The queue is empty.
            for _ in range(_MESSAGES_MAX):
                _, control, _, _ = self._socket.recvmsg(0, _CONTROL_BYTES, socket.MSG_ERRQUEUE)
                for _, _, error in control:
                    yield ip_address(error[_OFFENDER[self._version]])

    def _has_reply(self) -> bool:
        with suppress(OSError):  # The queue is empty.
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
