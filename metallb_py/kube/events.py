"""Records core/v1 Events, like client-go's EventRecorder.

emit never blocks or fails. Events go into a bounded queue, repeats are merged into one Event with a count, and each object is
rate-limited as in client-go. A metallb_py.kube.worker writes a few at a time, in order per object; an Event that the API server
keeps rejecting is dropped and counted. Correlator holds this logic without I/O. No decision depends on an Event.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections import OrderedDict
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any, Final, Literal

import msgspec
from msgspec.structs import replace

from config.text import sanitize
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import AlreadyExists, Invalid, KubeError, NotFound
from metallb_py.kube.objects import ObjectKey, ObjectReference
from metallb_py.kube.resources import EVENTS
from metallb_py.kube.store import Store
from metallb_py.kube.worker import Worker
from metallb_py.kube.workqueue import QueueLimits
from metallb_py.telemetry.log_protocol import Logger

EventType = Literal["Normal", "Warning"]

QUEUE_LIMIT: Final = 20_000
"""How many Events can wait: 10,000 Services may get their addresses in a few seconds, and their Events follow later."""
CONCURRENT: Final = 8
INTERVAL_S: Final = 0.1
"""The pause after each Event: thousands of them, as after a restart, must not delay more important requests."""
CACHE_SIZE: Final = 4096
PRUNE_EVERY: Final = 256
"""After this many Events, the cache drops the Services that were deleted. It would otherwise fill with them, to about 5 MiB."""
BURST: Final = 25
REFILL_S: Final = 300.0
"""An object may get 25 Events at once, and then one every five minutes."""
NOTE_LIMIT: Final = 1024
MAX_ATTEMPTS: Final = 12
"""Rejections before an Event is dropped. Attempts while the server is unreachable do not count."""
DELAY_S: Final = 0.05
"""Delay before writing, so that the reported change gets the CPU and the API server first."""
LIMITS: Final = QueueLimits(concurrent=CONCURRENT, delay_s=DELAY_S, first_retry_s=0.2, longest_retry_s=10.0)
Subject = tuple[str, str, str, str]
"""Kind, namespace, name and uid of the object that an Event is about."""


class Occurrence(msgspec.Struct, frozen=True):
    """The content of an Event, apart from when and how often: equal occurrences share one Event."""

    kind: str
    api_version: str
    namespace: str
    name: str
    uid: str
    type: EventType
    reason: str
    note: str

    @property
    def subject(self) -> Subject:
        """The object it is about."""
        return (self.kind, self.namespace, self.name, self.uid)

    @property
    def event_namespace(self) -> str:
        """The namespace of its Event: the object's own, or default for objects without a namespace."""
        return self.namespace or "default"


class StoredEvent(msgspec.Struct, frozen=True):
    """An Event that the API server has stored."""

    name: str
    count: int


class PendingEvent(msgspec.Struct, frozen=True):
    """An Event to write: `repeats` occurrences between two wall-clock times, added to `stored` if that exists."""

    occurrence: Occurrence
    repeats: int
    first_at: float
    last_at: float
    resource_version: str
    stored: StoredEvent | None = None


class Correlator:
    """A recorder's queue, cache and rate limits. `now` is monotonic time, `at` is Unix time."""

    def __init__(self, *, queue_limit: int = QUEUE_LIMIT, cache_size: int = CACHE_SIZE) -> None:
        self.dropped = 0
        """How many occurrences were never written: queue full, tries used up, refused by the API server."""
        self._queue_limit = queue_limit
        self._cache_size = cache_size
        self._queue: OrderedDict[Subject, OrderedDict[Occurrence, PendingEvent]] = OrderedDict()
        self._waiting = 0
        self._stored: OrderedDict[Occurrence, StoredEvent] = OrderedDict()
        self._buckets: OrderedDict[Subject, tuple[float, float]] = OrderedDict()
        """Each object's tokens, and when they were counted."""
        self._in_flight: set[Subject] = set()

    def __len__(self) -> int:
        """Return the number of queued and in-flight Events."""
        return self._waiting + len(self._in_flight)

    def add(self, occurrence: Occurrence, *, at: float, now: float, resource_version: str = "") -> None:
        """Queue an occurrence, unless its object has exceeded its rate limit."""
        if not self._take_token(occurrence, now):
            return
        queued = self._queue.setdefault(occurrence.subject, OrderedDict())
        waiting = queued.get(occurrence)
        if waiting is not None:
            queued[occurrence] = PendingEvent(occurrence, waiting.repeats + 1, waiting.first_at, at, resource_version)
            return
        queued[occurrence] = PendingEvent(occurrence, 1, at, at, resource_version)
        self._waiting += 1
        if self._waiting > self._queue_limit:
            oldest_subject = next(iter(self._queue))
            self._pop(oldest_subject)
            self.dropped += 1

    def take(self, subject: Subject | None = None) -> PendingEvent | None:
        """Return the next Event to write, for this object or any. Later repeats go into a new PendingEvent.

        Only one Event per object is in flight, which keeps them in order.
        """
        if subject is None:
            idle_subjects = (queued for queued in self._queue if queued not in self._in_flight)
            subject = next(idle_subjects, None)
        if subject is None or subject not in self._queue or subject in self._in_flight:
            return None
        pending = self._pop(subject)
        self._in_flight.add(subject)
        return replace(pending, stored=self._stored.get(pending.occurrence))

    def has(self, subject: Subject) -> bool:
        """Return whether an object has queued Events."""
        return subject in self._queue

    def _pop(self, subject: Subject) -> PendingEvent:
        queued = self._queue[subject]
        _, pending = queued.popitem(last=False)
        self._waiting -= 1
        if not queued:
            del self._queue[subject]
        return pending

    def written(self, pending: PendingEvent, stored: StoredEvent) -> None:
        """Record that the API server stored the Event, under this name and with this count."""
        self._in_flight.discard(pending.occurrence.subject)
        self._stored[pending.occurrence] = stored
        self._stored.move_to_end(pending.occurrence)
        if len(self._stored) > self._cache_size:
            self._stored.popitem(last=False)

    def expired(self, pending: PendingEvent) -> None:
        """Record that the API server no longer has the Event (they live an hour)."""
        self._stored.pop(pending.occurrence, None)

    def given_up(self, pending: PendingEvent) -> None:
        """Record that the Event could not be written."""
        self._in_flight.discard(pending.occurrence.subject)
        self.dropped += pending.repeats

    def prune(self, is_deleted: Callable[[Subject], bool]) -> None:
        """Forget the stored Events and rate limits of deleted objects. Their queued Events are still written."""
        stale_occurrences = [occurrence for occurrence in self._stored if is_deleted(occurrence.subject)]
        for occurrence in stale_occurrences:
            del self._stored[occurrence]
        deleted_subjects = [subject for subject in self._buckets if is_deleted(subject)]
        for subject in deleted_subjects:
            del self._buckets[subject]

    def _take_token(self, occurrence: Occurrence, now: float) -> bool:
        """Take a token from the object's bucket; return whether there was one."""
        tokens, counted_at = self._buckets.get(occurrence.subject, (float(BURST), now))
        refilled = (now - counted_at) / REFILL_S
        tokens = min(float(BURST), tokens + refilled)
        allowed = tokens >= 1.0
        if allowed:
            tokens -= 1.0
        self._buckets[occurrence.subject] = (tokens, now)
        self._buckets.move_to_end(occurrence.subject)
        if len(self._buckets) > self._cache_size:
            self._buckets.popitem(last=False)
        return allowed


class EventRecorder:
    """Writes Events in the name of a component (`metallb-controller`, `metallb-speaker`) and an instance of it."""

    def __init__(
        self,
        client: KubeClient,
        component: str,
        instance: str,
        *,
        services: Store[Any] | None = None,
        log: Logger | None = None,
        rng: random.Random | None = None,
        wall_clock: Callable[[], float] = time.time,
        limits: QueueLimits = LIMITS,
    ) -> None:
        self.correlator = Correlator()
        self._client = client
        self._component = component
        self._instance = instance
        self._services = services
        self._written = 0
        self._log = log
        self._rng = rng or random.Random()  # noqa: S311 - jitter, not security
        self._wall_clock = wall_clock
        self._current: dict[Subject, PendingEvent] = {}
        """The Event in flight for each object. It stays here after a failed attempt, so that the retry sends the same one."""
        self._worker: Worker[Subject] = Worker(client, self._write, limits, log=log, failure_event="")
        self.run = self._worker.run
        self._logged_causes: set[str] = set()

    def emit(self, regarding: ObjectReference, type_: EventType, reason: str, note: str) -> None:
        """Queue an Event about an object, without blocking."""
        occurrence = Occurrence(
            regarding.kind,
            regarding.api_version,
            regarding.namespace,
            regarding.name,
            regarding.uid,
            type_,
            reason,
            sanitize(note, NOTE_LIMIT),
        )
        self.correlator.add(
            occurrence, at=self._wall_clock(), now=time.monotonic(), resource_version=regarding.resource_version
        )
        self._worker.request(occurrence.subject)

    async def _write(self, subject: Subject) -> None:
        """Write one Event about an object."""
        pending = self._current.get(subject) or self.correlator.take(subject)
        if pending is None:
            return
        self._current[subject] = pending
        tries = self._worker.tries(subject)
        try:
            stored = await self._send(pending, tries)
        except KubeError as error:
            is_hopeless = isinstance(error, NotFound | Invalid)
            has_attempts_left = tries + 1 < MAX_ATTEMPTS
            if has_attempts_left and not is_hopeless:
                raise  # The worker calls again after a backoff.
            self._give_up(pending, error)
        else:
            self.correlator.written(pending, stored)
            self._written += 1
            if self._written % PRUNE_EVERY == 0:
                self.correlator.prune(self._is_deleted)
        del self._current[subject]
        if self.correlator.has(subject):
            self._worker.request(subject)
        await asyncio.sleep(INTERVAL_S)

    def _is_deleted(self, subject: Subject) -> bool:
        kind, namespace, name, uid = subject
        if kind != "Service" or self._services is None:
            return False
        service = self._services.get(ObjectKey(f"{namespace}/{name}"))
        return service is None or service.uid != uid

    def _give_up(self, pending: PendingEvent, error: KubeError) -> None:
        self.correlator.given_up(pending)
        cause = type(error).__name__
        if self._log is not None and cause not in self._logged_causes:  # One line for each cause: Events must not fill the log.
            self._logged_causes.add(cause)
            self._log.warning(
                "event_not_written",
                object=f"{pending.occurrence.kind} {pending.occurrence.namespace}/{pending.occurrence.name}",
                reason=pending.occurrence.reason,
                error=error.message,
            )

    async def _send(self, pending: PendingEvent, attempt: int) -> StoredEvent:
        """Raise the count of the existing Event, or create one; `attempt` is 0 for the first try."""
        if pending.stored is not None:
            count = pending.stored.count + pending.repeats
            patch = {"count": count, "lastTimestamp": _timestamp(pending.last_at)}
            try:
                await self._client.patch(EVENTS, pending.stored.name, patch, namespace=pending.occurrence.event_namespace)
            except NotFound:
                self.correlator.expired(pending)
            else:
                return StoredEvent(pending.stored.name, count)
        nanoseconds = round(pending.last_at * 1e9)
        while True:
            name = f"{pending.occurrence.name}.{nanoseconds:x}"
            try:
                await self._client.create(EVENTS, self._document(pending, name), namespace=pending.occurrence.event_namespace)
            except AlreadyExists:
                if attempt > 0:  # The previous attempt succeeded, but its response was lost.
                    return StoredEvent(name, pending.repeats)
                nanoseconds += 1 + self._rng.randrange(1_000_000)  # Another process reported it at the same moment.
            else:
                return StoredEvent(name, pending.repeats)

    def _document(self, pending: PendingEvent, name: str) -> dict[str, object]:
        occurrence = pending.occurrence
        regarding = {
            "apiVersion": occurrence.api_version,
            "kind": occurrence.kind,
            "namespace": occurrence.namespace,
            "name": occurrence.name,
            "uid": occurrence.uid,
            "resourceVersion": pending.resource_version,
        }
        return {
            "apiVersion": "v1",
            "kind": "Event",
            "metadata": {"name": name, "namespace": occurrence.event_namespace},
            "involvedObject": {key: value for key, value in regarding.items() if value},
            "type": occurrence.type,
            "reason": occurrence.reason,
            "message": occurrence.note,
            "count": pending.repeats,
            "firstTimestamp": _timestamp(pending.first_at),
            "lastTimestamp": _timestamp(pending.last_at),
            "source": {"component": self._component},
            "reportingComponent": self._component,
            "reportingInstance": self._instance,
        }


def _timestamp(at: float) -> str:
    """Return a time of meta/v1, which has whole seconds."""
    return datetime.fromtimestamp(at, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
