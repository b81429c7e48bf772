"""A rate-limited queue of keys for API writes, like client-go's workqueue. Pure.

A key names anything that must be written in order. Each key has at most one request in flight, and the queue at most
`QueueLimits.concurrent`. A key requested while in flight runs again afterwards. No failure is final:

- If the server is unreachable or returns 429, the whole queue pauses.
- A conflict is retried at once, since each attempt rereads the object. After a few, the key backs off.
- Any other failure backs off only that key, honouring Retry-After. That includes 403: a starting API server denies everything,
  and admission policies deny single objects.

A write is "contested" if it reverts another client's. Its key then rests, and each such write in a row doubles the rest.

A key that the queue knows is in one of five phases:

    phase           meaning                                   next phase
    QUEUED          it is requested, and waits for its turn   RUNNING
    RUNNING         its write is in flight                    RESTING after a success, BACKOFF after a failure
    RUNNING_DIRTY   it was requested again while RUNNING      QUEUED after a success, BACKOFF after a failure
    BACKOFF         it has failed, and waits for its retry    RUNNING; QUEUED if a request resets the backoff
    RESTING         it is done, and may not run again yet     QUEUED if it is requested; otherwise it is forgotten

A write that is interrupted, or retried at once after a conflict, goes back to QUEUED.

metallb_py.kube.worker sends the requests and supplies monotonic time in seconds, and jitter uniform in [0, 1).
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping
from enum import Enum, auto
from heapq import heappop, heappush
from typing import Final

import msgspec

from metallb_py.kube.errors import Conflict, KubeError, Unreachable
from metallb_py.kube.retry import backoff_s

CONFLICTS_IN_A_ROW_MAX: Final = 5
"""How often to retry a key at once after conflicts; then it waits, because somebody else keeps writing."""
RECONNECT_FIRST_S: Final = 0.1
RECONNECT_MAX_S: Final = 2.0
"""Connection attempts cost a down server nothing, and its recovery should be noticed soon."""
RETRY_AFTER_LONGEST_S: Final = 60.0
CONTESTED_FIRST_S: Final = 1.0
CONTESTED_MAX_S: Final = 30.0


class QueueLimits(msgspec.Struct, frozen=True):
    """Concurrency, delays and backoff of a queue.

    Attributes:
        concurrent: the most requests that run at a time.
        delay_s: how long a request waits, so that several become one.
        between_s: how long a key rests after a success.
        first_retry_s: the pause after the first failure; it doubles each time; jitter adds up to 100 %.
        longest_retry_s: the longest pause, before jitter.
    """

    concurrent: int = 1
    delay_s: float = 0.0
    between_s: float = 0.0
    first_retry_s: float = 0.1
    longest_retry_s: float = 30.0


class State(Enum):
    """The state of a pending key, as users see it."""

    WRITING = "writing"
    QUEUED = "queued"
    RETRYING = "waiting to retry"


class Pending(msgspec.Struct, frozen=True):
    """A key that is not done: how often it failed in a row, since when, and the last error."""

    state: State
    failures: int = 0
    error: str = ""
    since: float | None = None


class _Phase(Enum):
    """Where a key is; the module's docstring has the transitions."""

    QUEUED = auto()
    RUNNING = auto()
    RUNNING_DIRTY = auto()
    BACKOFF = auto()
    RESTING = auto()


_IN_FLIGHT: Final = (_Phase.RUNNING, _Phase.RUNNING_DIRTY)
_BUSY: Final = (_Phase.QUEUED, *_IN_FLIGHT)
_PENDING_STATES: Final = {
    _Phase.QUEUED: State.QUEUED,
    _Phase.RUNNING: State.WRITING,
    _Phase.RUNNING_DIRTY: State.WRITING,
    _Phase.BACKOFF: State.RETRYING,
}


class _Item(msgspec.Struct):
    """What the queue knows of a key. A new key counts as one whose rest is over."""

    phase: _Phase = _Phase.RESTING
    at: float | None = None
    """When its wait or its rest ends. None while it is in flight."""
    reset_backoff: bool = False
    """Whether other work was requested while it was in flight, so that a failure gets only the shortest pause."""
    contested_s: float = 0.0
    conflicts: int = 0
    failures: int = 0
    error: str = ""
    since: float | None = None


class WorkQueue[K: Hashable]:
    """The queue. Invariants: an item with `at` is in the heap with it; `_busy` has the keys in a phase of _BUSY."""

    def __init__(self, limits: QueueLimits) -> None:
        self._limits = limits
        self._items: dict[K, _Item] = {}
        self._heap: list[tuple[float, int, K]] = []  # An item's `at`, a sequence number that breaks ties, and its key.
        self._sequence = 0
        self._active = 0
        self._busy: set[K] = set()
        self._held_until = 0.0  # When the pause of the whole queue ends.
        self._connect_failures = 0

    def request(self, key: K, now: float, *, reset_backoff: bool = False) -> None:
        """Schedule a key. Pass `reset_backoff` if the work differs from what failed, to skip the pending retry delay."""
        item = self._items.setdefault(key, _Item())
        if item.phase in _IN_FLIGHT:
            self._enter(key, item, _Phase.RUNNING_DIRTY)
            item.reset_backoff |= reset_backoff
        elif item.phase is _Phase.RESTING:
            rests_until = item.at or now
            due_at = max(now + self._limits.delay_s, rests_until)
            self._enter(key, item, _Phase.QUEUED, until=due_at)
        elif item.phase is _Phase.BACKOFF and reset_backoff:
            self._enter(key, item, _Phase.QUEUED, until=now)

    def take(self, now: float) -> K | None:
        """Return the next key; it counts as running until one of the methods below is called."""
        while self._heap and self._heap[0][0] <= now:
            at, _, key = self._heap[0]
            item = self._items.get(key)
            if item is None or item.at != at:
                heappop(self._heap)  # The key has moved on since this entry was made.
            elif item.phase is _Phase.RESTING:
                heappop(self._heap)
                del self._items[key]
            elif now < self._held_until or self._active >= self._limits.concurrent:
                return None
            else:
                heappop(self._heap)
                self._active += 1
                self._enter(key, item, _Phase.RUNNING)
                return key
        return None

    def wake_at(self) -> float | None:
        """Return when take() may next return a key; None if the queue is empty, or no more writes may run."""
        if not self._heap or self._active >= self._limits.concurrent:
            return None
        return max(self._heap[0][0], self._held_until)

    def held_s(self, now: float) -> float:
        """Return the remaining queue-wide pause; 0 if there is none."""
        return max(0.0, self._held_until - now)

    def release(self) -> None:
        """End the pause: the server may be back."""
        self._held_until = 0.0

    def succeeded(self, key: K, now: float, *, contested: bool = False) -> None:
        """Report success for a running key; `contested` if it reverted another client's write."""
        item = self._end(key)
        item.conflicts = 0
        item.failures = 0
        item.error = ""
        item.since = None
        item.reset_backoff = False
        self._connect_failures = 0
        if contested:
            doubled_s = max(2 * item.contested_s, CONTESTED_FIRST_S)
            item.contested_s = min(doubled_s, CONTESTED_MAX_S)
        else:
            item.contested_s = 0.0
        rest_s = max(self._limits.between_s, item.contested_s)
        if item.phase is _Phase.RUNNING_DIRTY:
            self._enter(key, item, _Phase.QUEUED, until=now + rest_s)
        elif rest_s:
            self._enter(key, item, _Phase.RESTING, until=now + rest_s)
        else:
            del self._items[key]
            self._busy.discard(key)

    def failed(self, key: K, error: KubeError, now: float, jitter: float) -> float:
        """Report a failure; return the seconds until the next try. 0 means at once, and not worth a log line."""
        item = self._end(key)
        if isinstance(error, Conflict) and item.conflicts + 1 < CONFLICTS_IN_A_ROW_MAX:
            item.conflicts += 1
            self._retry(key, item, _Phase.QUEUED, now)
            return 0.0
        pause_s = self._pause_s(item, error, jitter)
        cannot_connect = isinstance(error, Unreachable) and error.phase == "connect"
        is_overloaded = isinstance(error, Unreachable) and error.status == 429
        if cannot_connect or is_overloaded:
            if now >= self._held_until:  # Otherwise other keys failed at the same time, and this is not new.
                if cannot_connect:
                    pause_s = backoff_s(RECONNECT_FIRST_S, RECONNECT_MAX_S, self._connect_failures, jitter)
                    self._connect_failures += 1
                self._held_until = now + pause_s
            pause_s = self._held_until - now
        else:
            item.failures += 1
        item.conflicts = 0
        item.error = error.message
        if item.since is None:
            item.since = now
        self._retry(key, item, _Phase.BACKOFF, now + pause_s)
        return pause_s

    def interrupted(self, key: K, now: float) -> None:
        """Report that the work was cancelled before it was done."""
        item = self._end(key)
        self._retry(key, item, _Phase.QUEUED, now)

    @property
    def is_idle(self) -> bool:
        """Return whether nothing runs or is due, except retries."""
        return not self._busy

    def pending(self) -> Mapping[K, Pending]:
        """Return every key that is not done."""
        return {
            key: Pending(_PENDING_STATES[item.phase], item.failures, item.error, item.since)
            for key, item in self._items.items()
            if item.phase is not _Phase.RESTING
        }

    def tries(self, key: K) -> int:
        """Return how often a key has failed in a row."""
        item = self._items.get(key)
        return 0 if item is None else item.failures

    def _pause_s(self, item: _Item, error: KubeError, jitter: float) -> float:
        """Return a key's backoff, or the server's Retry-After if that is longer."""
        first_s = self._limits.first_retry_s
        pause_s = backoff_s(first_s, self._limits.longest_retry_s, item.failures, jitter)
        if item.reset_backoff:
            pause_s = first_s * (1 + jitter)
        if isinstance(error, Unreachable) and error.retry_after_s is not None:
            requested_s = min(error.retry_after_s, RETRY_AFTER_LONGEST_S)
            pause_s = max(pause_s, requested_s + first_s * jitter)
        return pause_s

    def _end(self, key: K) -> _Item:
        """Free the slot of a key that was in flight. The caller chooses its next phase."""
        item = self._items[key]
        assert item.phase in _IN_FLIGHT, key
        self._active -= 1
        return item

    def _retry(self, key: K, item: _Item, phase: _Phase, at: float) -> None:
        """Plan another try, which also serves the requests that came meanwhile."""
        item.reset_backoff = False
        self._enter(key, item, phase, until=at)

    def _enter(self, key: K, item: _Item, phase: _Phase, *, until: float | None = None) -> None:
        """Change a key's phase, and keep the heap and `_busy` in step."""
        item.phase = phase
        item.at = until
        if until is not None:
            self._sequence += 1
            heappush(self._heap, (until, self._sequence, key))
        if phase in _BUSY:
            self._busy.add(key)
        else:
            self._busy.discard(key)
