"""The sockets of host probes: ICMP echo requests, and TCP connections that count whether accepted or refused.

Replies wait in the sockets until they are polled, so a speaker that is short of CPU does not mistake its own delay for silence.
"""

from __future__ import annotations

import errno
import socket
import struct
from collections.abc import Callable, Collection
from contextlib import ExitStack, suppress
from typing import Final, Protocol

from config.model import IPAddress

_FAMILY: Final = {4: socket.AF_INET, 6: socket.AF_INET6}
_ICMP: Final = {4: socket.IPPROTO_ICMP, 6: socket.IPPROTO_ICMPV6}
_ECHO_REQUEST_V4: Final = 8
_ECHO_REQUEST_V6: Final = 128


class Pings(Protocol):
    """The interface for sending the ICMP and TCP requests of one host probe, and polling for a reply."""

    def send(self, address: IPAddress, ports: Collection[int]) -> None:
        """Send an echo request, and connect to these TCP ports. Raises OSError if no socket can be opened."""

    def connect(self, address: IPAddress, ports: Collection[int]) -> None:
        """Only connect to these TCP ports."""

    def answered(self) -> bool:
        """Return whether any request has got a reply."""

    def accepted(self) -> bool:
        """Return whether a TCP connection has been accepted."""

    def close(self) -> None:
        """Stop waiting for replies."""


type OpenPings = Callable[[int], Pings]
"""Opens the sockets of one host probe.

Takes the identifier of the echo requests. Unless it is 0, other ICMP from the host is ignored.
"""


class PingSockets:
    """Pings through this node's kernel, with a socket for each request."""

    def __init__(self, identifier: int) -> None:
        self._identifier = identifier
        self._opened = ExitStack()
        self._sent: dict[socket.socket, IPAddress] = {}

    def send(self, address: IPAddress, ports: Collection[int]) -> None:
        """Send an echo request, and connect to these TCP ports."""
        ping = self._open(address, socket.SOCK_RAW, _ICMP[address.version])
        with suppress(OSError):  # No route: a CNI may have withdrawn it.
            ping.connect((str(address), 0))
            ping.send(echo_request(address.version, self._identifier))
            self._sent[ping] = address
        self.connect(address, ports)

    def connect(self, address: IPAddress, ports: Collection[int]) -> None:
        """Only connect to these TCP ports."""
        for port in ports:
            tcp = self._open(address, socket.SOCK_STREAM)
            tcp.connect_ex((str(address), port))
            self._sent[tcp] = address

    def _open(self, address: IPAddress, kind: int, protocol: int = 0) -> socket.socket:
        sock = socket.socket(_FAMILY[address.version], kind | socket.SOCK_NONBLOCK, protocol)
        return self._opened.enter_context(sock)

    def answered(self) -> bool:
        """Return whether any request has got a reply."""
        return any(_has_reply(sock, host, self._identifier) for sock, host in self._sent.items())

    def accepted(self) -> bool:
        """Return whether a TCP connection has been accepted."""
        return any(sock.type == socket.SOCK_STREAM and _is_connected(sock) for sock in self._sent)

    def close(self) -> None:
        """Close the sockets."""
        self._opened.close()


def echo_request(version: int, identifier: int) -> bytes:
    """Return an ICMP echo request without payload, for a raw socket."""
    if version == 6:
        return struct.pack("!BxHHxx", _ECHO_REQUEST_V6, 0, identifier)  # The kernel computes the checksum.
    checksum = 0xFFFF - (_ECHO_REQUEST_V4 << 8) - identifier  # All other fields are zero.
    return struct.pack("!BxHHxx", _ECHO_REQUEST_V4, checksum, identifier)


def _has_reply(sock: socket.socket, host: IPAddress, identifier: int) -> bool:
    try:
        if sock.type == socket.SOCK_RAW:
            _read_until_reply(sock, host, identifier)
            return True
        refused = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == errno.ECONNREFUSED
        return refused or _is_connected(sock)
    except OSError:
        return False


def _is_connected(sock: socket.socket) -> bool:
    with suppress(OSError):
        return bool(sock.getpeername())
    return False


def _read_until_reply(sock: socket.socket, host: IPAddress, identifier: int) -> None:
    """Read a raw socket up to the host's reply.

    Raises:
        OSError: the socket is empty, and the reply was not in it.
    """
    # Our echoes have no payload, so a reply ends with the identifier and the sequence number 0.
    expected_end = struct.pack("!Hxx", identifier) if identifier else b""
    while True:
        packet, (sender, *_) = sock.recvfrom(128)
        # The socket also holds the ICMP that other hosts sent between its creation and its connect().
        from_host = socket.inet_pton(sock.family, sender) == host.packed
        if from_host and packet.endswith(expected_end):
            return
