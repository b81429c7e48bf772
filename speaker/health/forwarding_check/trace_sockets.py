"""Captures other nodes' traces, the test packets that show whether traffic reaches nftables, on one interface and IP family.

Linux gives a frame to taps, then to the tc and nftables hooks, and then to the sockets for its EtherType. So a trace needs a
socket on each side of the hooks, and both cost all other traffic time. A node sends a trace every PERIOD_S, so after each the
sockets are closed until shortly before the next. They open and close together: a trace that comes early is seen in neither
place, and proves nothing.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Collection
from contextlib import ExitStack, suppress
from typing import Final, NamedTuple

from config.model import IPAddress
from metallb_py.kernel.packets import bpf, sockets, trace
from metallb_py.kernel.packets.ip import IP_ETHERTYPE
from speaker.decide.world import Link
from speaker.health.forwarding_check.prober import PERIOD_S
from speaker.health.forwarding_check.probes import Watched

LINGER_S: Final = 0.05
"""How long the sockets stay open after a trace, for it to pass the hooks, and for the traces of other subnets."""
REST_S: Final = PERIOD_S - 0.35


class _Sockets(NamedTuple):
    before_hooks: socket.socket
    after_hooks: socket.socket


class TraceWatch:
    """Captures other nodes' test packets before and after an interface's tc and nftables hooks.

    It runs from the first call of take() until close().
    """

    def __init__(self, link: Link, version: int) -> None:
        self._link = link
        self._version = version
        self._loop = asyncio.get_running_loop()
        self._program = bpf.restrict_to_link(bpf.matching(*trace.signature(version), bpf.UNICAST), link.index)
        self._senders: Collection[IPAddress] = ()
        self._seen = Watched(link, [], [])
        self._sockets: _Sockets | None = None
        self._next_step: asyncio.TimerHandle | None = None

    def take(self, senders: Collection[IPAddress]) -> Watched:
        """Return the trace packets seen from these senders since the last call.

        Traces of other hosts do not cause the sockets to be closed until the next period.

        Raises:
            OSError: the sockets cannot be opened.
        """
        self._senders = senders
        if self._sockets is None and self._next_step is None:
            self._open()
        seen = self._seen
        self._seen = Watched(self._link, [], [])
        return seen

    def close(self) -> None:
        """Stop capturing, and close the sockets."""
        if self._next_step is not None:
            self._next_step.cancel()
            self._next_step = None
        if self._sockets is not None:
            self._loop.remove_reader(self._sockets.before_hooks)
            for opened in self._sockets:
                opened.close()
            self._sockets = None

    def _open(self) -> None:
        """Open the sockets before and after the tc and nftables hooks.

        The tap comes last, or a trace in between would look as if a hook had taken it.
        """
        with ExitStack() as on_error:
            after_hooks = on_error.enter_context(sockets.listen(self._link.name, IP_ETHERTYPE[self._version], self._program))
            before_hooks = sockets.tap(self._link.name, self._program)
            on_error.pop_all()
        self._sockets = _Sockets(before_hooks, after_hooks)
        self._loop.add_reader(before_hooks, self._linger, self._sockets)

    def _linger(self, opened: _Sockets) -> None:
        self._loop.remove_reader(opened.before_hooks)
        self._next_step = self._loop.call_later(LINGER_S, self._read_both, opened)

    def _read_both(self, opened: _Sockets) -> None:
        self._next_step = None
        arrived = self._read(opened.before_hooks)
        self._seen.arrived.extend(arrived)
        self._seen.passed.extend(self._read(opened.after_hooks))
        if arrived:
            self.close()
            self._next_step = self._loop.call_later(REST_S, self._end_rest)
        else:
            self._loop.add_reader(opened.before_hooks, self._linger, opened)

    def _end_rest(self) -> None:
        self._next_step = None
        with suppress(OSError):  # take() tries again, and reports it.
            self._open()

    def _read(self, source: socket.socket) -> list[trace.Sighting]:
        sightings = (trace.read(frame, self._version) for frame in sockets.waiting(source, sockets.FRAMES_PER_ROUND))
        return [sighting for sighting in sightings if sighting is not None and sighting.source in self._senders]
