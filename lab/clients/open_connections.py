"""Keeps connections open from the client's network namespace and counts those that break: one thread with an event loop."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import time
from collections import Counter
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from threading import Event
from typing import Final, Self

from lab.network.setns import inside
from lab.traffic import new_socket

OPEN_CONNECTIONS: Final = 10
REQUEST_EVERY_S: Final = 0.25
SILENCE_S: Final = 30.0
"""An open connection is broken if it is reset, or has no answer after this time."""
_REQUEST: Final = b"HEAD / HTTP/1.1\r\nHost: web\r\n\r\n"

_PORTS: Final = itertools.cycle(range(61_000, 65_000))
"""Source ports apart from those of the new connections."""


class OpenConnections:
    """Keeps connections to each named IP open and in use within its context. One that breaks is opened again."""

    def __init__(self, netns: str, ips: Mapping[str, str], timeout_s: float) -> None:
        self._netns, self._ips, self._timeout_s = netns, ips, timeout_s
        self._broken = Counter[str]()
        self._answered_at: dict[tuple[str, int], float] = {}
        """The time of the last answer on each open connection."""
        self._stopped, self._thread = Event(), ThreadPoolExecutor(1)

    def __enter__(self) -> Self:
        self._result = self._thread.submit(self._run)
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        self._thread.shutdown()
        self._result.result()

    def all_answered(self, since: float) -> bool:
        """Return whether all open connections are established, and were answered after `since`."""
        return sum(at > since for at in list(self._answered_at.values())) == OPEN_CONNECTIONS * len(self._ips)

    def broken(self, name: str, silent_since: float) -> int:
        """Return how often an open connection broke, counting those that have had no answer after `silent_since`."""
        return self._broken[name] + sum(one == name and at < silent_since for (one, _), at in self._answered_at.copy().items())

    def _run(self) -> None:
        with inside(self._netns), contextlib.suppress(asyncio.CancelledError):
            asyncio.run(self._connect())

    async def _connect(self) -> None:
        async with asyncio.TaskGroup() as group:
            for index in range(OPEN_CONNECTIONS):
                for name in self._ips:
                    group.create_task(self._keep_open(name, index), name="open connection")
                await asyncio.sleep(REQUEST_EVERY_S / OPEN_CONNECTIONS)
            await asyncio.to_thread(self._stopped.wait)
            raise asyncio.CancelledError

    async def _keep_open(self, name: str, index: int) -> None:
        loop = asyncio.get_running_loop()
        while True:
            with new_socket(ports=_PORTS) as connection, contextlib.suppress(OSError):
                async with asyncio.timeout(self._timeout_s) as limit:
                    await loop.sock_connect(connection, (self._ips[name], 80))
                    while True:
                        await loop.sock_sendall(connection, _REQUEST)
                        if not await loop.sock_recv(connection, 4096):  # An ingress controller's error page is an answer too.
                            break
                        self._answered_at[name, index] = time.monotonic()
                        limit.reschedule(loop.time() + SILENCE_S)
                        await asyncio.sleep(REQUEST_EVERY_S)
            if self._answered_at.pop((name, index), None):
                self._broken[name] += 1
            await asyncio.sleep(REQUEST_EVERY_S)
