"""Samples ARP requests for pool IPs, so that a node that takes over thousands announces those in use first.

Requests for other nodes' IPs must not wake a speaker. So the kernel queues the first few in a small buffer, which is read once
a second while requests come, less often otherwise, and when a node has died. The result can only be a sample, because a host
with a cached entry sends its requests to the owner by unicast.

Without CAP_NET_RAW, and for IPv6, the list is empty and the order is arbitrary.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Callable, Iterable, Iterator, Sequence
from ipaddress import IPv4Address
from typing import Final, Protocol

from config.model import Config, IPAddress
from metallb_py.kernel.packets import arp, bpf
from metallb_py.kernel.packets.sockets import attach, max_instructions, open_socket, waiting
from metallb_py.kernel.timer import wait_until

SAMPLE_INTERVAL_S: Final = 1.0
IDLE_INTERVAL_S: Final = 10.0
"""The interval after an empty sample. Requests wait in the buffer meanwhile."""
BUFFER_OCTETS: Final = 1 << 15
"""The size of the socket's receive buffer: enough for a few dozen requests."""
MAX_ADDRESSES: Final = 4096
"""How many IPs to remember; the least recently requested one is evicted."""


class RequestTap(Protocol):
    """Queues some of the ARP requests on all interfaces."""

    def set_ranges(self, ranges: Sequence[tuple[int, int]]) -> None:
        """Queue only the requests for these ranges of IPv4 addresses."""

    def frames(self) -> Iterable[bytes]:
        """Return the queued requests."""

    def close(self) -> None:
        """Stop listening."""


class SocketTap:
    """Queues ARP requests in a packet socket on all interfaces. Raises PermissionError without CAP_NET_RAW."""

    def __init__(self) -> None:
        with contextlib.ExitStack() as on_error:
            self._socket = on_error.enter_context(open_socket(arp.ETHERTYPE_ARP))
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER_OCTETS)
            on_error.pop_all()

    def set_ranges(self, ranges: Sequence[tuple[int, int]]) -> None:
        """Set the socket's BPF filter to pass only ARP requests for these IPv4 ranges."""
        attach(self._socket, bpf.restrict_to_link(bpf.arp_request_filter(ranges, max_instructions())))

    def frames(self) -> Iterator[bytes]:
        """Yield the queued requests."""
        return waiting(self._socket)

    def close(self) -> None:
        """Close the socket."""
        self._socket.close()


class RequestSampler:
    """Tracks the pool IPs for which clients have recently sent ARP requests. `config` returns the current configuration.

    Set `config_changed` after a change of it.
    """

    def __init__(self, config: Callable[[], Config], open_tap: Callable[[], RequestTap] = SocketTap) -> None:
        self.config_changed = asyncio.Event()
        self._config = config
        self._open_tap = open_tap
        self._requested: dict[IPv4Address, None] = {}  # The most recently requested IP is last.
        self._tap: RequestTap | None = None
        self._listening_for: Config | None = None

    async def run(self) -> None:
        """Sample the ARP requests for pool IPs until cancelled."""
        with contextlib.suppress(PermissionError), contextlib.closing(self._open_tap()) as tap:
            self._tap = tap
            self._listening_for = None
            self._set_filter(tap)
            self._sample()
            self._requested.clear()  # Some frames came in before the filter was there.
            try:
                while True:
                    self.config_changed.clear()
                    self._set_filter(tap)
                    interval_s = SAMPLE_INTERVAL_S if self._sample() else IDLE_INTERVAL_S
                    await wait_until(self.config_changed, asyncio.get_running_loop().time() + interval_s)
            finally:
                self._tap = None

    def newest_first(self) -> Sequence[IPAddress]:
        """Return the requested IPs, most recent first."""
        self._sample()
        return tuple(reversed(self._requested))

    def _set_filter(self, tap: RequestTap) -> None:
        config = self._config()
        if config is self._listening_for:
            return
        self._listening_for = config
        ranges = [
            (int(span.first), int(span.last))
            for pool in config.pools.values()
            for span in pool.ranges
            if span.first.version == 4
        ]
        tap.set_ranges(ranges)

    def _sample(self) -> bool:
        """Record the targets of the queued ARP requests; return whether there were any."""
        if self._tap is None:
            return False
        frames = list(self._tap.frames())
        for frame in frames:
            target = IPv4Address(frame[arp.TARGET_IP])
            self._requested.pop(target, None)
            self._requested[target] = None
        while len(self._requested) > MAX_ADDRESSES:
            del self._requested[next(iter(self._requested))]
        return bool(frames)
