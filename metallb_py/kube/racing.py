"""Races connection attempts, as in RFC 8305, while an API server is known to be dead.

kube-proxy or a load balancer goes on choosing the dead server for a while, and such an attempt gets no answer. An attempt
includes the TLS handshake, because a proxy accepts the connection itself. It carries no request, so nothing is sent twice.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final

DELAY_S: Final = 0.1
"""The wait between the first attempts. Then it doubles with each, so a server that is only slow gets few of them."""
FIRST_ATTEMPTS: Final = 4
"""How many attempts are made even if each is refused at once. With one of three servers dead, 1 connection in 81 needs more."""
RACE_FOR_S: Final = 90.0
"""A dead server stays an endpoint for up to 25 s, and kube-proxy's own watch may hang for 45 s."""


class Racer:
    """Makes one attempt per connection, except for RACE_FOR_S after begin()."""

    def __init__(self) -> None:
        self._until = -math.inf

    def begin(self) -> None:
        """Expect that some attempts get no answer."""
        self._until = asyncio.get_running_loop().time() + RACE_FOR_S

    async def connect[T](self, attempt: Callable[[], Coroutine[Any, Any, T]], discard: Callable[[T], None]) -> T:
        """Return the first connection that an attempt makes, and `discard` any other. Fail when no attempt is left."""
        loop = asyncio.get_running_loop()
        if loop.time() >= self._until:
            return await attempt()
        attempts: list[asyncio.Task[T]] = []
        next_at = loop.time()
        try:
            while True:
                all_failed = all(task.done() for task in attempts)
                if all_failed and len(attempts) >= FIRST_ATTEMPTS:
                    return attempts[-1].result()  # Raises its error.
                if all_failed or loop.time() >= next_at:
                    attempts.append(asyncio.create_task(attempt(), name="connect to the API server"))
                    doublings = max(0, len(attempts) + 1 - FIRST_ATTEMPTS)
                    next_at = loop.time() + DELAY_S * 2**doublings
                running = [task for task in attempts if not task.done()]
                await asyncio.wait(running, timeout=next_at - loop.time(), return_when=asyncio.FIRST_COMPLETED)
                for task in attempts:
                    if _has_succeeded(task):
                        attempts.remove(task)
                        return task.result()
        finally:
            for task in attempts:
                task.cancel()
                task.add_done_callback(partial(_discard_result, discard))


def _has_succeeded[T](task: asyncio.Task[T]) -> bool:
    return task.done() and not task.cancelled() and task.exception() is None


def _discard_result[T](discard: Callable[[T], None], task: asyncio.Task[T]) -> None:
    if _has_succeeded(task):
        discard(task.result())
