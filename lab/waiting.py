"""Waits for a condition, in the lab, the tests and the benchmarks: wait_for() blocks, and until() is awaited.

Both poll until the condition returns a true value, and return that. An exception of a type in `retry` counts as "not yet".
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import time
from collections.abc import Awaitable, Callable, Iterator
from typing import Final, overload

from lab.paths import LabError

Errors = type[Exception] | tuple[type[Exception], ...]

TIMEOUT_S: Final = 180.0
"""So long that even on a busy machine only an event that never happens exceeds it."""


class WaitTimeoutError(LabError):
    """The condition did not hold in time."""


def wait_for[T](
    condition: Callable[[], T | None],
    what: str = "",
    *,
    timeout_s: float = TIMEOUT_S,
    retry: Errors = (),
    check: Callable[[], None] | None = None,
) -> T:
    """Block until the condition holds; raise WaitTimeoutError, which names `what`, if it does not in time.

    `check` is called after each failed attempt. It raises if further waiting is useless.
    """
    poll = _Poll(what or _name(condition), timeout_s)
    while True:
        with poll.attempt(retry):
            if value := condition():
                return value
        if check is not None:
            check()
        time.sleep(poll.pause_s())


@overload
async def until[T](
    condition: Callable[[], Awaitable[T | None]], what: str = ..., *, timeout_s: float = ..., retry: Errors = ...
) -> T: ...
@overload
async def until[T](condition: Callable[[], T | None], what: str = ..., *, timeout_s: float = ..., retry: Errors = ...) -> T: ...
async def until(condition: Callable[[], object], what: str = "", *, timeout_s: float = TIMEOUT_S, retry: Errors = ()) -> object:
    """Like wait_for(), in an event loop. The condition may be a coroutine function."""
    poll = _Poll(what or _name(condition), timeout_s)
    while True:
        with poll.attempt(retry):
            value = condition()
            if value := await value if inspect.isawaitable(value) else value:
                return value
        await asyncio.sleep(poll.pause_s())


def _name(condition: Callable[[], object]) -> str:
    return getattr(condition, "__qualname__", repr(condition))


class _Poll:
    """The deadline of one wait, and its latest attempt."""

    def __init__(self, what: str, timeout_s: float) -> None:
        self._what, self._timeout_s = what, timeout_s
        self._began = self._attempted = time.monotonic()
        self._failure = ""

    @contextlib.contextmanager
    def attempt(self, retry: Errors) -> Iterator[None]:
        self._attempted, self._failure = time.monotonic(), ""
        try:
            yield
        except retry as error:
            self._failure = f": {error}"

    def pause_s(self) -> float:
        """Return the pause after a failed attempt. It grows with the attempt's cost and the wait, to spare a busy machine."""
        waited_s = self._attempted - self._began
        if waited_s > self._timeout_s:
            raise WaitTimeoutError(f"timed out after {self._timeout_s:g} s waiting for {self._what}{self._failure}")
        return min(2.0, max(0.005, min(0.1, waited_s / 10), 3 * (time.monotonic() - self._attempted)))
