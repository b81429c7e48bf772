"""Repeats a piece of work on the kernel's tables until it succeeds."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from metallb_py.kernel.timer import wait_until
from metallb_py.telemetry.log import get_logger

FIRST_RETRY_S: Final = 1 / 16
LONGEST_RETRY_S: Final = 10.0
QUIET_RETRIES: Final = 4
"""How often something may fail in a row before it is reported."""


class Job:
    """A background task that retries its work after a failure.

    It calls `work` whenever `wake` is set. `work` returns the time at which to call it again, or None.
    If it keeps raising OSError, `problem` says "cannot `what`" with the error. `changed` is called when `problem` changes.
    """

    def __init__(self, what: str, work: Callable[[], Awaitable[float | None]], changed: Callable[[], None]) -> None:
        self.wake = asyncio.Event()
        self.problem = ""
        self._what = what
        self._work = work
        self._changed = changed

    async def run(self) -> None:
        """Run until cancelled, with exponential backoff after a failure."""
        failures = 0
        pause_s = FIRST_RETRY_S
        while True:
            self.wake.clear()
            try:
                again_at = await self._work()
            except OSError as error:
                if failures >= QUIET_RETRIES:
                    self._report(f"cannot {self._what}: {error}")
                await asyncio.sleep(pause_s)
                failures += 1
                pause_s = min(2 * pause_s, LONGEST_RETRY_S)
            else:
                failures = 0
                pause_s = FIRST_RETRY_S
                self._report("")
                await wait_until(self.wake, again_at)

    def _report(self, problem: str) -> None:
        if problem != self.problem:
            if problem:
                get_logger("steering").warning("traffic_steering_retrying", reason=problem)
            self.problem = problem
            self._changed()
