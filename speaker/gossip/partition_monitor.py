"""Reads this speaker's Node from the API server during a suspected partition: the I/O around partition_guard.py.

membership.py runs it and passes it member events. The reconcile loop reads the guard's `isolation`; a change sets `dirty`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from metallb_py.kernel.timer import Timer, timeout_without_stalls
from metallb_py.telemetry.log_protocol import Logger
from speaker.gossip.partition_guard import Event, NodeReadEnded, PartitionGuard, ReadNode

NODE_READ_LIMIT_S = 3.0
"""The timeout for reading the Node."""


class PartitionMonitor:
    """Checks during a suspected network partition whether this node still reaches the API server.

    `read` reads its Node, and returns the error or an empty string.
    """

    def __init__(self, read: Callable[[], Awaitable[str]], dirty: asyncio.Event, log: Logger) -> None:
        self._read = read
        self._dirty = dirty
        self._log = log
        self.guard = PartitionGuard()
        self._logged_isolation = ""
        self._read_due = asyncio.Event()
        self._timer = Timer(self._tick)

    def handle(self, event: Event) -> None:
        """Pass a membership or carrier event to the partition state machine, and carry out its effects."""
        self._perform(self.guard.handle(event, asyncio.get_running_loop().time()))

    async def run(self) -> None:
        """Read this speaker's Node from the API server whenever a suspected partition requires it, until cancelled."""
        while True:
            await self._read_due.wait()
            self._read_due.clear()
            await self._read_once()

    def _tick(self) -> None:
        self._perform(self.guard.tick(asyncio.get_running_loop().time()))

    def _perform(self, effects: Sequence[ReadNode]) -> None:
        isolation = self.guard.isolation
        if effects:
            self._read_due.set()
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
            self.handle(NodeReadEnded(begun, error))
