"""The outside client of the outage benchmark: one thread with an event loop, in the client's network namespace."""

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
from lab.traffic import Attempt, new_socket, request_once

RATE: Final = 20
"""New connections a second to each Service."""
TIMEOUT_S: Final = 1.0
"""A new connection fails if it has no answer after this time."""
OPEN_CONNECTIONS: Final = 10
REQUEST_EVERY_S: Final = 0.25
SILENCE_S: Final = 30.0
"""An open connection is broken if it is reset, or has no answer after this time."""
_REQUEST: Final = b"HEAD / HTTP/1.1\r\nHost: web\r\n\r\n"

Traffic = Mapping[str, list[Attempt]]


def clean_for_s(traffic: Traffic, since: float, timeout_s: float = TIMEOUT_S) -> float:
    """Return for how long after `since` no new connection has failed. The latest are undecided: they have not timed out."""
    last_failure = max((one.start for attempts in traffic.values() for one in attempts if not one.good), default=since)
    latest = min(attempts[-1].start if attempts else since for attempts in traffic.values())
    return latest - timeout_s - max(since, last_failure)


class Client:
    """Opens new connections to each named IP within its context, and after hold() also keeps some open."""

    def __init__(self, netns: str, ips: Mapping[str, str], timeout_s: float) -> None:
        self.traffic: Traffic = {name: [] for name in ips}
        self._netns, self._ips, self._timeout_s = netns, ips, timeout_s
        self._broken = Counter[str]()
        self._answered_at: dict[tuple[str, int], float] = {}
        """The time of the last answer on each open connection."""
        self._holding, self._stopped, self._thread = Event(), Event(), ThreadPoolExecutor(1)

    def __enter__(self) -> Self:
        self._result = self._thread.submit(self._run)
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        self._thread.shutdown()
        self._result.result()

    def hold(self) -> None:
        """Keep connections open and in use from now on. One that breaks is opened again."""
        self._holding.set()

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
        began, unopened = time.monotonic(), [(name, index) for index in range(OPEN_CONNECTIONS) for name in self._ips]
        async with asyncio.TaskGroup() as group:
            for tick in itertools.count(1):
                if self._stopped.is_set():
                    raise asyncio.CancelledError
                for name in self._ips:
                    group.create_task(self._request(name), name="new connection")
                    if self._holding.is_set() and unopened:
                        group.create_task(self._keep_open(*unopened.pop()), name="open connection")
                await asyncio.sleep(began + tick / RATE - time.monotonic())

    async def _request(self, name: str) -> None:
        self.traffic[name].append(await request_once(self._ips[name], 80, self._timeout_s))

    async def _keep_open(self, name: str, index: int) -> None:
        loop = asyncio.get_running_loop()
        while True:
            with new_socket() as connection, contextlib.suppress(OSError):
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
