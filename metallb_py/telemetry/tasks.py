"""Supervises long-running tasks, and reports callbacks that block the event loop.

supervise logs and counts a task's failure and restarts it with exponential backoff. run starts the event loop and reports slow
iterations, during which memberlist probes go unanswered.
"""

from __future__ import annotations

import asyncio
import random
import selectors
import time
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final

import msgspec
from prometheus_client import CollectorRegistry, Counter

from metallb_py.telemetry.log import get_logger

SLOW_TURN_S: Final = 0.05
"""A memberlist probe must be answered within 0.5 s; one loop iteration may take a tenth of that."""


class RestartBackoff(msgspec.Struct, frozen=True):
    """The n-th restart in a row waits first * 2^n, at most cap, times a random factor between 1 and 2."""

    first_s: float = 0.1
    cap_s: float = 30.0
    good_after_s: float = 60.0
    """Running this long resets the backoff."""


DEFAULT_BACKOFF: Final = RestartBackoff()


def restart_wait_s(failures: int, jitter: float, backoff: RestartBackoff) -> float:
    """Return how long to wait before a restart after `failures` earlier ones in a row; `jitter` is in [0, 1)."""
    doublings = min(failures, 30)  # 2^30 exceeds any cap.
    wait_s: float = min(backoff.first_s * 2**doublings, backoff.cap_s)
    return wait_s * (1 + jitter)


def restart_counter(registry: CollectorRegistry) -> Counter:
    """Make the counter of restarts, in this registry, for supervise."""
    return Counter("metallb_task_restarts", "Restarts of internal tasks after a failure.", ["task"], registry=registry)


def supervise(
    group: asyncio.TaskGroup,
    name: str,
    target: Callable[[], Awaitable[object]],
    *,
    restarts: Counter | None = None,
    backoff: RestartBackoff = DEFAULT_BACKOFF,
) -> asyncio.Task[None]:
    """Run `target` as a named task in a task group, and restart it whenever it raises."""
    return group.create_task(_restart_loop(name, target, restarts, backoff, random.Random()), name=name)  # noqa: S311 - no secret


async def _restart_loop(
    name: str, target: Callable[[], Awaitable[object]], restarts: Counter | None, backoff: RestartBackoff, rng: random.Random
) -> None:
    log = get_logger("tasks")
    loop = asyncio.get_running_loop()
    failures = 0
    while True:
        begun = loop.time()
        try:
            await in_own_task(target)
        except Exception:
            if loop.time() - begun >= backoff.good_after_s:
                failures = 0
            wait_s = restart_wait_s(failures, rng.random(), backoff)
            failures += 1
            if restarts is not None:
                restarts.labels(task=name).inc()
            log.exception("task_failed", task=name, restart_in_s=round(wait_s, 2))
            await asyncio.sleep(wait_s)
        else:
            return


async def in_own_task[R](target: Callable[[], Awaitable[R]]) -> R:
    """Await `target` in its own task, for callers that must continue after it fails.

    A TaskGroup that fails while it is being cancelled raises the failure instead, and the caller would take that for a crash.

    Raises:
        asyncio.CancelledError: the caller was cancelled, even if the target suppressed that.
    """

    async def run_it() -> R:
        return await target()

    here = asyncio.current_task()
    assert here is not None
    try:
        return await asyncio.create_task(run_it(), name=here.get_name())
    except Exception:
        if here.cancelling():
            raise asyncio.CancelledError from None
        raise


class TimingSelector(selectors.DefaultSelector):
    """A selector that measures how long the loop was busy between two calls: one turn of all its callbacks."""

    def __init__(self, limit_s: float, on_slow: Callable[[float], None]) -> None:
        super().__init__()
        self._limit_s = limit_s
        self._on_slow = on_slow
        self._returned_at: float | None = None

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """Report the last turn if it took too long, then select as usual."""
        if self._returned_at is not None:
            took_s = time.perf_counter() - self._returned_at
            if took_s > self._limit_s:
                self._on_slow(took_s)
        ready = super().select(timeout)
        self._returned_at = time.perf_counter()
        return ready


def run[R](
    main: Coroutine[Any, Any, R], *, on_slow: Callable[[float], None] | None = None, slow_turn_s: float = SLOW_TURN_S
) -> R:
    """Call asyncio.run, and report turns of the loop over `slow_turn_s` (to the log if `on_slow` is not given)."""
    selector = TimingSelector(slow_turn_s, on_slow or _log_slow)
    with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(selector)) as runner:
        return runner.run(main)


def _log_slow(took_s: float) -> None:
    get_logger("tasks").debug("loop_held_up", took_s=round(took_s, 3))
