"""Reads this speaker's Node from the API server during a suspected partition: the I/O around partition_guard.py.

membership.py runs it and passes it member events. The reconcile loop reads the guard's `isolation`; a change sets `dirty`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from memberlist import effects
from metallb_py.kernel.timer import Timer, timeout_without_stalls
from metallb_py.telemetry.log_protocol import Logger
from speaker.decide.peer_table import PeerTable
from speaker.gossip.partition_guard import PartitionGuard

NODE_READ_LIMIT_S = 3.0
"""The timeout for reading the Node."""


class PartitionMonitor:
    """Checks during a suspected network partition whether this node still reaches the API server.

    `read` reads its Node, and returns the error or an empty string.
    """

    def __init__(self, peers: PeerTable, read: Callable[[], Awaitable[str]], dirty: asyncio.Event, log: Logger) -> None:
        self._peers = peers
        self._read = read
        self._dirty = dirty
        self._log = log
        self.guard = PartitionGuard()
        self._logged_isolation = ""
        self._read_due = asyncio.Event()
        self._timer = Timer(self._tick)

    def follow(self, event: effects.MemberEvent) -> None:
        """Update the guard after a memberlist event that the table of peers has seen."""
        guard = self.guard
        now = asyncio.get_running_loop().time()
        match event:
            case effects.Joined() if guard.active and not guard.misses_members(self._peers.deaths().values()):
                guard.isolation_ended(now, all_back=True)
            case effects.Left(cause=effects.Cause.FAILED):
                guard.member_lost(now, alone=not self._peers.members)
            case effects.Isolated(lost=lost, of=of):
                guard.isolation_began(lost, of, now)
            case effects.IsolationEnded():
                guard.isolation_ended(now)
            case _:
                return
        self._tick()

    def set_carrier(self, *, carrier: bool) -> None:
        """Record whether the network that clients and memberlist share has carrier."""
        if carrier != self.guard.carrier:
            self.guard.carrier_changed(asyncio.get_running_loop().time(), carrier=carrier)
            self._tick()

    async def run(self) -> None:
        """Read this speaker's Node from the API server whenever a suspected partition requires it, until cancelled."""
        while True:
            await self._read_due.wait()
            self._read_due.clear()
            await self._read_once()

    def _tick(self) -> None:
        if self.guard.tick(asyncio.get_running_loop().time()):
            self._read_due.set()
        isolation = self.guard.isolation
        if self.guard.active and self._logged_isolation and not isolation:
            self._log.info("takeovers_allowed", detail="this node is on the network, and the other speakers do not answer")
        elif isolation and not self._logged_isolation:
            self._log.warning("takeovers_held", detail=isolation)
        self._logged_isolation = isolation
        self._timer.set(self.guard.wake_at())
        self._dirty.set()

    async def _read_once(self) -> None:
        begun = asyncio.get_running_loop().time()
        error = "interrupted"
        try:
            async with timeout_without_stalls(NODE_READ_LIMIT_S):
                error = await self._read()
        except TimeoutError:
            error = f"timed out after {NODE_READ_LIMIT_S:g} s"
        finally:
            self.guard.read_ended(begun, error, asyncio.get_running_loop().time())
            self._tick()
