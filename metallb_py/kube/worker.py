"""Runs the API writes that a metallb_py.kube.workqueue schedules, and retries them until they succeed.

Callers request(key); `attempt` then writes whatever the key currently needs, or raises. The Worker handles backoff, logs
failures and reports pending keys. An attempt compares actual and desired state, so a redundant one costs nothing. It
returns True if it reverted another client's write, which slows that key down.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Coroutine, Hashable, Mapping
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any, Final

from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import KubeError
from metallb_py.kube.workqueue import QueueLimits, WorkQueue
from metallb_py.status.daemon import PendingWrite
from metallb_py.telemetry.log_protocol import Logger

LOGGED_MAX: Final = 100  # The most distinct errors that are logged between two successes.
FINISH_S: Final = 1.0
"""Grace period at shutdown for an action that must not be left half done."""


class Worker[K: Hashable]:
    """Use: run() in a task; request(key) whenever there may be something to do."""

    def __init__(
        self,
        client: KubeClient,
        attempt: Callable[[K], Awaitable[bool | None]],
        limits: QueueLimits,
        *,
        log: Logger | None,
        failure_event: str,
        failed: Callable[[K, KubeError, float], None] | None = None,
    ) -> None:
        self.failures = 0
        self._client = client
        self._attempt = attempt
        self._log = log
        self._failure_event = failure_event
        """Log event name for failures; empty disables it. Each message is logged once between successes."""
        self._failed = failed  # Gets the key, the error and the seconds until the retry.
        self._logged: set[str] = set()
        self._queue: WorkQueue[K] = WorkQueue(limits)
        self._tasks: dict[K, asyncio.Task[Exception | bool]] = {}
        self._wake = asyncio.Event()
        self._idle = asyncio.Event()
        self._idle.set()

    def request(self, key: K, *, reset_backoff: bool = False) -> None:
        """Schedule a key. Pass `reset_backoff` if the work differs from what failed, to skip the pending retry delay."""
        self._queue.request(key, _now(), reset_backoff=reset_backoff)
        self._update_events()

    async def run(self) -> None:
        """Work until cancelled."""
        async with asyncio.TaskGroup() as group:
            while True:
                self._wake.clear()
                while (key := self._queue.take(_now())) is not None:
                    self._tasks[key] = group.create_task(self._do(key), name=f"request-{key}")
                    self._tasks[key].add_done_callback(partial(self._on_done, key))
                held_s = self._queue.held_s(_now())
                if held_s:
                    await self._client.pause(held_s)
                    self._queue.release()
                    continue
                try:
                    async with asyncio.timeout_at(self._queue.wake_at()):
                        await self._wake.wait()
                except TimeoutError:
                    pass

    async def idle(self) -> None:
        """Return once nothing is queued or running, except retries."""
        await self._idle.wait()

    def pending(self) -> Mapping[K, PendingWrite]:
        """Return the unfinished keys for /status: their state, and for failing ones how often, why and since when."""
        now = _now()
        wall_time = datetime.now(UTC)
        by_key: dict[K, PendingWrite] = {}
        for key, pending in self._queue.pending().items():
            write = PendingWrite(state=pending.state.value)
            if pending.since is not None:
                since = wall_time - timedelta(seconds=now - pending.since)
                write.failures = pending.failures
                write.error = pending.error
                write.since = since.isoformat(timespec="seconds")
            by_key[key] = write
        return by_key

    def tries(self, key: K) -> int:
        """Return how often a key has failed in a row."""
        return self._queue.tries(key)

    async def _do(self, key: K) -> Exception | bool:
        """Make one attempt; return what it raised or returned."""
        try:
            return bool(await self._attempt(key))
        except Exception as error:  # noqa: BLE001 - one key's failure stays with that key
            return error

    def _on_done(self, key: K, task: asyncio.Task[Exception | bool]) -> None:
        del self._tasks[key]
        if task.cancelled():
            self._queue.interrupted(key, _now())
        else:
            result = task.result()
            if isinstance(result, Exception):
                self._record_failure(key, result)
            else:
                self._logged.clear()
                self._queue.succeeded(key, _now(), contested=result)
        self._update_events()

    def _record_failure(self, key: K, error: Exception) -> None:
        """Record a failure, and log it unless it is retried immediately."""
        failure = error if isinstance(error, KubeError) else KubeError(f"{type(error).__name__}: {error}")
        is_our_bug = failure is not error
        if is_our_bug and failure.message not in self._logged and self._log is not None:
            self._log.warning("request_not_made", object=str(key), error=failure.message, exc_info=error)
        pause_s = self._queue.failed(key, failure, _now(), random.random())  # noqa: S311 - jitter, not security
        if pause_s:
            self.failures += 1
            if self._failure_event and self._log is not None:
                self._log_failure(self._log, key, failure, pause_s)
            if self._failed is not None:
                self._failed(key, failure, pause_s)

    def _log_failure(self, log: Logger, key: K, error: KubeError, retry_in_s: float) -> None:
        if error.message not in self._logged and len(self._logged) < LOGGED_MAX:
            self._logged.add(error.message)
            log.warning(self._failure_event, object=str(key), error=error.message, retry_in_s=round(retry_in_s, 2))

    def _update_events(self) -> None:
        if self._queue.is_idle:
            self._idle.set()
        else:
            self._idle.clear()
        self._wake.set()


async def run_shielded(action: Coroutine[Any, Any, None]) -> None:
    """Run an action that must not be left half done: on cancellation, wait up to FINISH_S for it."""
    task = asyncio.ensure_future(action)
    try:
        await asyncio.shield(task)
    except asyncio.CancelledError:
        await asyncio.wait([task], timeout=FINISH_S)
        task.cancel()
        raise


def _now() -> float:
    return asyncio.get_running_loop().time()
