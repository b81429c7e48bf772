"""Finds out whether a host's kernel responds, independently of its speaker and of the memberlist port.

An ICMP echo reply counts, and so does a TCP connection to the kubelet's port, whether accepted or refused. Replies wait in the
sockets until they are polled, so a speaker that is short of CPU does not mistake its own delay for silence. For the same
reason, time is counted in rounds of polling.
"""

from __future__ import annotations

import asyncio
import errno
import itertools
import socket
import struct
import time
from collections.abc import Callable, Collection
from contextlib import ExitStack, suppress
from typing import Final

from config.model import IPAddress
from speaker.failover.host_watch import HostState

KUBELET_PORT: Final = 10250
ROUNDS: Final = 4
ROUND_S: Final = 0.075
LATE_ROUNDS: Final = 40
"""How long a measurement waits for a reply."""
SLOW_S: Final = 60.0
"""How long a slow round trip is remembered, as long as memberlist backs off. The self-check renews it."""

_FAMILY: Final = {4: socket.AF_INET, 6: socket.AF_INET6}
_ICMP: Final = {4: socket.IPPROTO_ICMP, 6: socket.IPPROTO_ICMPV6}
_IDENTIFIERS: Final = itertools.cycle(range(1, 1024))


class RoundTrips:
    """Remembers the nodes whose replies came too late for a probe, or nearly, so that their next probes wait longer."""

    def __init__(self) -> None:
        self._slow: dict[str, tuple[int, float]] = {}

    def patience(self, *nodes: str) -> int:
        """Return how many rounds a probe of these nodes waits."""
        now = time.monotonic()
        self._slow = {node: (rounds, until) for node, (rounds, until) in self._slow.items() if until > now}
        return max((self._slow[node][0] for node in nodes if node in self._slow), default=ROUNDS)

    async def measure(self, node: str, addresses: Collection[IPAddress]) -> bool:
        """Return whether a host replies to ICMP or on the kubelet's port, however late.

        It takes two late replies in a row to count as slow: a host that returns from a fault answers what was queued for it.
        """
        taken: list[int] = []
        with suppress(OSError):  # No socket could be opened.
            while len(taken) < 2 and (
                rounds := await _rounds_to_reply(addresses, (KUBELET_PORT,), lambda: LATE_ROUNDS, next(_IDENTIFIERS))
            ):
                if 2 * rounds <= ROUNDS:
                    return True
                taken.append(rounds)
        if len(taken) == 2:
            self._slow[node] = (2 * min(taken), time.monotonic() + SLOW_S)
        return bool(taken)


async def probe(
    target: Collection[IPAddress],
    control: Collection[IPAddress],
    memberlist_port: int,
    patience: Callable[[], int] = lambda: ROUNDS,
) -> HostState:
    """Probe a host at all its addresses. Silence counts only if the live host `control` responds: a firewall may drop the probes.

    `patience` returns the number of rounds to wait, which may grow during the probe.
    """
    try:
        alive, probes_pass = await asyncio.gather(
            _rounds_to_reply(target, (KUBELET_PORT, memberlist_port), patience),
            _rounds_to_reply(control, (KUBELET_PORT,), patience),
        )
    except OSError:  # No socket could be opened.
        return HostState.UNKNOWN
    if alive:
        return HostState.ALIVE
    return HostState.SILENT if probes_pass else HostState.UNKNOWN


async def _rounds_to_reply(
    addresses: Collection[IPAddress], ports: Collection[int], patience: Callable[[], int], identifier: int = 0
) -> int:
    """Return the round in which the first reply arrived, counted from 1; 0 if none did. Only the first ROUNDS send.

    With an `identifier`, other ICMP from the host is ignored: the reply to an earlier ping would look like a quick one.
    """
    with ExitStack() as stack:
        sent: dict[socket.socket, IPAddress] = {}
        number = 0
        while addresses and number < patience():
            for address in addresses if number < ROUNDS else ():
                family = _FAMILY[address.version]
                ping = stack.enter_context(
                    socket.socket(family, socket.SOCK_RAW | socket.SOCK_NONBLOCK, _ICMP[address.version])
                )
                with suppress(OSError):  # No route: a CNI may have withdrawn it.
                    ping.connect((str(address), 0))
                    ping.send(_echo_request(address.version, identifier))
                    sent[ping] = address
                for port in ports if number else ():  # ICMP goes first, because the kubelet logs every aborted TLS handshake.
                    tcp = stack.enter_context(socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK))
                    tcp.connect_ex((str(address), port))
                    sent[tcp] = address
            await asyncio.sleep(ROUND_S)
            number += 1
            if any(_has_reply(one, host, identifier) for one, host in sent.items()):
                return number
    return 0


def _echo_request(version: int, identifier: int) -> bytes:
    """The kernel computes the checksum for ICMPv6."""
    kind, checksum = (8, 0xF7FF - identifier) if version == 4 else (128, 0)
    return struct.pack("!BxHHxx", kind, checksum, identifier)


def _has_reply(sock: socket.socket, host: IPAddress, identifier: int) -> bool:
    """A raw socket also holds the ICMP that other hosts sent between its creation and its connect()."""
    suffix = struct.pack("!Hxx", identifier) if identifier else b""
    try:
        while sock.type == socket.SOCK_RAW:  # An empty socket ends the loop with an error.
            packet, (sender, *_) = sock.recvfrom(128)
            if socket.inet_pton(sock.family, sender) == host.packed and packet.endswith(suffix):
                return True
        return sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == errno.ECONNREFUSED or bool(sock.getpeername())
    except OSError:
        return False
