"""Drives a state machine's timers: call it back at its wake_at(), or wait for an event until then. None means never."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Final

_STEP_S: Final = 0.1


class Timer:
    """Calls `callback` once at `at`, a time of the event loop."""

    def __init__(self, callback: Callable[[], object]) -> None:
        self.at: float | None = None
        self._callback = callback
        self._handle: asyncio.TimerHandle | None = None

    def set(self, at: float | None) -> None:
        """Replace the time of the call."""
        if at == self.at:
            return
        if self._handle is not None:
            self._handle.cancel()
        self._handle = None if at is None else asyncio.get_running_loop().call_at(at, self._fire)
        self.at = at

    def no_later_than(self, at: float | None) -> None:
        """Set the time, unless an earlier one is set. That is cheaper than set(), but the callback must set the timer again."""
        if at is None:
            return
        if self.at is None or at < self.at:
            self.set(at)

    def cancel(self) -> None:
        """Make no call."""
        self.set(None)

    def _fire(self) -> None:
        self.at = None
        self._handle = None
        self._callback()


@asynccontextmanager
async def timeout_without_stalls(seconds: float) -> AsyncIterator[None]:
    """Like asyncio.timeout(), but counted in short steps, of which a stall of this process uses up only one.

    Use it where a timeout is blamed on the other side. A process that is short of CPU would otherwise fail at every attempt.
    """
    loop = asyncio.get_running_loop()
    steps_left = round(seconds / _STEP_S)

    def step() -> None:
        nonlocal steps_left
        steps_left -= 1
        if steps_left > 0:
            timer.set(loop.time() + _STEP_S)
        else:
            timeout.reschedule(loop.time())

    timer = Timer(step)
    async with asyncio.timeout(None) as timeout:
        timer.set(loop.time() + _STEP_S)
        try:
            yield
        finally:
            timer.cancel()


async def wait_until(event: asyncio.Event, at: float | None) -> None:
    """Return when the event is set or the time has come."""
    with suppress(TimeoutError):
        async with asyncio.timeout_at(at):
            await event.wait()
