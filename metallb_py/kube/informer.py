"""Mirrors API objects into a Store by list and watch, like client-go's Reflector.

A daemon runs one Reflector per kind. It sets `dirty` after the first list, and when an object is added or deleted or its
fingerprint changes. metallb_py.kube.retry decides what follows a failure. It survives all server errors and raises only on
cancellation.

Two faults produce no error. A hung server is noticed because it does not end a watch on time. A watch at a resource version
that a restored etcd has not reached yet just stays silent, so the version is checked before a failed watch is resumed.
"""

from __future__ import annotations

import asyncio
import random
from enum import Enum, auto
from math import inf
from typing import Any, Final

import msgspec

from metallb_py.kube.client import KubeClient
from metallb_py.kube.decode import EventKind, Undecoded, WatchEvent
from metallb_py.kube.error_isolation import Failures
from metallb_py.kube.errors import Abandoned, KubeError, Unreachable
from metallb_py.kube.idle_limit import SHORTEST_S, IdleLimit
from metallb_py.kube.lists import list_for_reflector
from metallb_py.kube.objects import KeyedObject, ObjectKey
from metallb_py.kube.resources import Resource
from metallb_py.kube.retry import START, Backoff, NextStep, Outcome, Step, StepResult, next_step, outcome_of
from metallb_py.kube.staleness import Freshness
from metallb_py.kube.store import Fingerprint, Store
from metallb_py.telemetry.log_protocol import Logger

WATCH_S: Final = (27.0, 33.0)
"""The server ends each watch after a random time in this range, which proves that it is alive. The connection is reused."""
LONG_WATCH_S: Final = (240.0, 480.0)
SHORT_WATCH_S: Final = 2.0
"""The length of the watches while a reader must notice a hang within seconds."""
SHORT_WATCH_GRACE_S: Final = 1.0
"""How late the end of a short watch may be, beyond the time that the server took to open it."""
SLOWEST_OPENING_S: Final = 5.0
"""A server that takes longer to open a short watch counts as hung."""
BOOKMARK_LIMIT_S: Final = 75.0
"""A server that has sent a bookmark sends one every minute. Without the next one, the watch is started again."""
VERSION_CHECK_S: Final = 300.0
"""After this long without an event or a bookmark, the resource version is checked even if no watch has failed."""
LOG_INTERVAL_S: Final = 60.0
YIELD_EVERY: Final = 200
"""Events to handle before yielding: memberlist and the health checks share the event loop."""


class ReflectorStats(msgspec.Struct):
    """What a reflector has done so far, for metrics and status pages."""

    lists: int = 0
    watches: int = 0
    events: int = 0
    failures: int = 0
    undecoded: int = 0
    last_outcome: Outcome = Outcome.LISTED
    last_error: str = ""


class _Phase(Enum):
    """What a reflector is doing. Each step leads from WAITING to LISTING or OPENING, and back when it ends."""

    WAITING = auto()
    LISTING = auto()
    OPENING = auto()
    """It has yet to get a watch. WATCHING follows once the server has accepted one."""
    WATCHING = auto()


class _Restart(Enum):
    """What must replace the running watch. A request sets it, and the start of that step returns it to NONE."""

    NONE = auto()
    WATCH = auto()
    LIST = auto()
    """It also serves a request for WATCH, because a new watch follows every list."""


class Reflector[T: KeyedObject]:
    """Mirrors one kind into one Store, optionally filtered by namespace or selector.

    With `consistent`, lists reflect all earlier writes; otherwise they come from the watch cache, which is much cheaper but may
    lag. With `batched`, events may be delayed by 50 ms under load, which saves CPU. `long_watches` save requests, and leave it
    to the client's other reflectors to notice a hung server. With `follows_crd`, the store is emptied when the kind is no
    longer served: the API server may end a watch before it has reported the deletions. Otherwise it keeps the last objects.
    """

    def __init__(
        self,
        client: KubeClient,
        resource: Resource[T],
        store: Store[T],
        *,
        dirty: asyncio.Event,
        fingerprint: Fingerprint[T],
        log: Logger,
        namespace: str | None = None,
        label_selector: str = "",
        field_selector: str = "",
        rng: random.Random | None = None,
        backoff: Backoff | None = None,
        consistent: bool = False,
        batched: bool = False,
        long_watches: bool = False,
        follows_crd: bool = False,
        failures: Failures | None = None,
    ) -> None:
        self.stats = ReflectorStats()
        self.freshness = Freshness(resource.kind)
        self._client = client
        self._resource = resource
        self._store = store
        self._dirty = dirty
        self._fingerprint = fingerprint
        self._failures = failures or Failures(log)
        self._log = log
        self._namespace = namespace
        self._scope: dict[str, Any] = {
            "namespace": namespace,
            "label_selector": label_selector,
            "field_selector": field_selector,
        }
        self._consistent = consistent
        self._batched = batched
        self._follows_crd = follows_crd
        self._watch_range_s = LONG_WATCH_S if long_watches else WATCH_S
        self._idle_limit = IdleLimit()
        self._rng = rng or random
        self._backoff = backoff or Backoff()
        self._version = ""
        self._check_version_at = 0.0
        self._phase = _Phase.WAITING
        self._restart = _Restart.NONE
        self._list_began_at = 0.0
        self._stored_list_began_at: float | None = None
        self._listed = asyncio.Event()
        self._uses_short_watches = False
        self._overdue_at = inf
        """When a short watch should have ended, if none has since."""
        self._server_is_down = False
        """Whether the server has been unreachable, and has served no request since."""
        self._server_returned_at = -inf
        self._watching: asyncio.Timeout | None = None  # The running watch's timeout. Making it expire ends the watch.
        self._last_logged: tuple[Outcome, float] | None = None

    async def run(self) -> None:
        """Keep the Store up to date until cancelled."""
        self._client.freshness.append(self.freshness)
        self._client.on_restore.append(self._start_over)
        try:
            await self._list_and_watch()
        finally:
            self._client.on_restore.remove(self._start_over)
            self._client.freshness.remove(self.freshness)

    async def _list_and_watch(self) -> None:
        loop = asyncio.get_running_loop()
        step = Step.LIST
        record = START  # What next_step() remembers of earlier failures.
        while True:
            started = loop.time()
            events_before = self.stats.events
            outcome = Outcome.ENDED
            retry_after_s = None
            try:
                if step is Step.LIST:
                    await self._list()
                    outcome = Outcome.LISTED
                else:
                    await self._watch()
            except Abandoned:
                if self.freshness.is_overdue(loop.time()):  # One watch after another was cut short.
                    step = Step.LIST
                continue  # Nothing has failed, so the step is repeated at once, on a new connection.
            except KubeError as error:
                outcome = outcome_of(error)
                retry_after_s = error.retry_after_s if isinstance(error, Unreachable) else None
                self.stats.failures += 1
                self.stats.last_error = error.message
                self._check_version_at = 0.0  # The failure may have been a restore of etcd.
            if outcome is Outcome.NO_SUCH_KIND and self._follows_crd and self._store.synced:
                self._store.kind_removed = True
                if self._store.replace((), self._safe_fingerprint):
                    self._dirty.set()
            opened = self._phase is _Phase.WATCHING
            self._phase = _Phase.WAITING
            if outcome is Outcome.NO_CONNECTION:
                self._server_is_down = True
            # After a hang or a refusal, the watch stays overdue, because the server may still be serving other clients.
            if outcome not in {Outcome.BROKEN, Outcome.BUSY}:
                self._overdue_at = inf
            if self._restart is _Restart.LIST and outcome is Outcome.ENDED:
                step = Step.LIST
                continue
            if self._restart is _Restart.WATCH and outcome is Outcome.ENDED:
                continue
            lasted_s = loop.time() - started
            ended = StepResult(outcome, lasted_s, opened, self.stats.events - events_before, retry_after_s)
            upcoming = next_step(record, step, ended, jitter=self._rng.random(), backoff=self._backoff)
            self.stats.last_outcome = outcome
            if upcoming.record.failures > record.failures or outcome not in {Outcome.LISTED, Outcome.ENDED}:
                self._log_failure(step, outcome, upcoming, loop.time())
            if upcoming.wait_s > 0:
                if outcome is Outcome.NO_CONNECTION:
                    await self._client.pause(upcoming.wait_s)
                else:
                    await asyncio.sleep(upcoming.wait_s)
            stale = loop.time() >= self.freshness.stale_at
            must_list = self._restart is _Restart.LIST or stale
            step = Step.LIST if must_list else upcoming.step
            record = upcoming.record

    async def listed_since(self, moment: float) -> None:
        """Wait until the store holds a list that started at or after `moment` (event loop time).

        Unlike a watch, a consistent list reflects all earlier writes, so a running watch is ended to get one.
        """
        assert self._consistent, "requires consistent=True"
        while self._stored_list_began_at is None or self._stored_list_began_at < moment:
            if self._phase is not _Phase.LISTING or self._list_began_at < moment:
                self._force_relist()
            self._listed.clear()
            await self._listed.wait()

    def use_short_watches(self, *, on: bool) -> None:
        """Let each watch last only SHORT_WATCH_S, so that may_have_missed_changes() notices a hang within seconds."""
        if on == self._uses_short_watches:
            return
        self._uses_short_watches = on
        self._overdue_at = inf
        if on:
            if self._restart is _Restart.NONE:
                self._restart = _Restart.WATCH
            self._end_watch()

    def may_have_missed_changes(self, now: float) -> bool:
        """Return whether other clients may know more than this cache, because it is stale or a short watch is overdue.

        They do not while the API server is down, or is starting: it may then refuse or drop requests for seconds.
        """
        return not self._server_is_down and now >= min(self._overdue_at, self.freshness.stale_at)

    def server_was_down_at(self, now: float) -> float:
        """Return the last time at which the API server was unreachable: `now` if it is, and minus infinity if it never was."""
        return now if self._server_is_down else self._server_returned_at

    def _server_has_answered(self) -> None:
        if self._server_is_down:
            self._server_is_down = False
            self._server_returned_at = asyncio.get_running_loop().time()
            self.freshness.last_seen_at = self._server_returned_at  # The outage does not count against the next watch.

    def _postpone_overdue(self, until: float) -> None:
        """Extend a short watch's deadline, because the server has shown that it works. An overdue watch stays overdue."""
        if self._uses_short_watches and asyncio.get_running_loop().time() < self._overdue_at:
            self._overdue_at = until

    def _force_relist(self) -> None:
        """Force a relist, ending any running watch."""
        self._restart = _Restart.LIST
        self._end_watch()

    def _end_watch(self) -> None:
        if self._watching is not None and not self._watching.expired():
            self._watching.reschedule(0.0)

    def _start_over(self) -> None:
        """Forget the resource version and relist."""
        self._version = ""
        self._force_relist()

    def _check_version(self, current: str) -> None:
        """Report a restore of etcd to the whole process if the server's `current` resource version is before ours."""
        self._check_version_at = asyncio.get_running_loop().time() + VERSION_CHECK_S
        comparable = current.isdecimal() and self._version.isdecimal()
        if comparable and int(current) < int(self._version):
            self._log.warning("resource_version_went_back", **self._log_fields(), known=self._version, current=current)
            for handler in self._client.on_restore:
                handler()

    async def _list(self) -> None:
        self.stats.lists += 1
        started = asyncio.get_running_loop().time()
        self._phase = _Phase.LISTING
        self._list_began_at = started
        self._restart = _Restart.NONE
        was_stale = started >= self.freshness.stale_at
        listing = await list_for_reflector(
            self._client, self._resource, self._scope, self._version, consistent=self._consistent
        )
        for undecoded in listing.undecoded:
            self._log_undecoded(undecoded)
        self._check_version(listing.resource_version)
        self._version = listing.resource_version
        self._store.kind_removed = False
        unreadable_keys = (undecoded.key for undecoded in listing.undecoded)
        changed = self._store.replace(listing.items, self._safe_fingerprint, keep=unreadable_keys)
        if changed:
            self._dirty.set()
            if was_stale:
                self._log.warning(
                    "changes_were_missed", **self._log_fields(), because="the watch was stale or the API server unreachable"
                )
        self.freshness.last_seen_at = asyncio.get_running_loop().time()
        self._server_has_answered()
        self._stored_list_began_at = started
        self._listed.set()

    async def _watch(self) -> None:
        loop = asyncio.get_running_loop()
        self._phase = _Phase.OPENING
        if loop.time() >= self._check_version_at:
            current_version = await self._client.current_version(self._resource, namespace=self._namespace)
            self._check_version(current_version)
        if self._restart is _Restart.LIST:
            return
        self.stats.watches += 1
        self._restart = _Restart.NONE
        wanted_s = SHORT_WATCH_S if self._uses_short_watches else self._rng.uniform(*self._watch_range_s)
        self.freshness.watch_s = min(wanted_s, self._idle_limit.longest_watch_s(loop.time()))
        watch = self._client.open_watch(
            self._resource,
            resource_version=self._version,
            timeout_s=self.freshness.watch_s,
            batched=self._batched,
            **self._scope,
        )
        asked_at = loop.time()
        ends_at = asked_at + int(self.freshness.watch_s)
        if self._uses_short_watches:
            self._overdue_at = min(self._overdue_at, asked_at + SLOWEST_OPENING_S)
        silent_since = inf
        try:
            async with asyncio.timeout(None) as self._watching, watch as events:
                self._phase = _Phase.WATCHING
                self._server_has_answered()
                self._log_recovery()
                silent_since = loop.time()
                grace_s = SHORT_WATCH_GRACE_S + silent_since - asked_at
                self._postpone_overdue(silent_since + SHORT_WATCH_S + grace_s)
                async for event in events:
                    silent_since = loop.time()
                    self._postpone_overdue(max(self._overdue_at, silent_since + grace_s))
                    if self._restart is not _Restart.NONE:
                        return
                    self._apply(event)
                    if event.kind is EventKind.BOOKMARK:
                        self._watching.reschedule(loop.time() + BOOKMARK_LIMIT_S)
                    if self.stats.events % YIELD_EVERY == 0:
                        await asyncio.sleep(0)
        except TimeoutError:
            return  # A relist or a short watch was requested, or a bookmark is overdue.
        except Unreachable as error:
            silence_s = loop.time() - silent_since
            is_overdue = loop.time() > ends_at + 1  # The server's timeout is rounded.
            if is_overdue or silence_s < SHORTEST_S or not _is_closed_by_peer(error):
                raise
            self._idle_limit.record_cut(silence_s, loop.time())  # If the server is gone instead, the next request fails.
        finally:
            self._watching = None
        self.freshness.last_seen_at = loop.time()
        if loop.time() < ends_at:  # The server may have shut down, perhaps for a restore.
            self._check_version_at = 0.0

    def _apply(self, event: WatchEvent[T]) -> None:
        """Apply an event, then advance the resource version. In this order, an interrupted event is redelivered."""
        self.stats.events += 1
        now = asyncio.get_running_loop().time()
        self.freshness.last_seen_at = now
        self._check_version_at = now + VERSION_CHECK_S
        view = event.object
        if view is not None:
            if event.kind is EventKind.DELETED:
                changed = self._store.delete(ObjectKey(view.key))
            else:
                changed = self._store.put(view, self._safe_fingerprint)
            if changed:
                self._dirty.set()
        elif event.undecoded is not None:
            self._log_undecoded(event.undecoded)
            # Its last readable revision stays, unless the object was deleted: that needs only the name.
            if event.kind is EventKind.DELETED and self._store.delete(event.undecoded.key):
                self._dirty.set()
        if event.resource_version:
            self._version = event.resource_version

    def _safe_fingerprint(self, view: T) -> object:
        """Return the fingerprint of an object. If computing it fails, the object counts as changed, and its readers see it."""
        with self._failures.isolate(f"{self._resource.kind} {view.key}", "checking it for changes"):
            return self._fingerprint(view)
        return object()

    def _log_undecoded(self, undecoded: Undecoded) -> None:
        self.stats.undecoded += 1
        if undecoded.cause is not None:
            self._failures.record(f"{self._resource.kind} {undecoded.key}", "reading it", undecoded.cause)
            return
        self._log.warning("object_unreadable", kind=self._resource.kind, object=undecoded.key, error=undecoded.problem)

    def _log_failure(self, step: Step, outcome: Outcome, upcoming: NextStep, now: float) -> None:
        """Log a failure when it is of a new kind, and once a minute while it lasts."""
        if self._last_logged is not None:
            logged_outcome, logged_at = self._last_logged
            if logged_outcome is outcome and now - logged_at < LOG_INTERVAL_S:
                return
        self._last_logged = (outcome, now)
        fields = {**self._log_fields(), "step": step.value, "reason": outcome.value, "retry_in_s": round(upcoming.wait_s, 2)}
        if outcome is not Outcome.ENDED:
            fields["error"] = self.stats.last_error
        if outcome is Outcome.EXPIRED:  # Watches expire regularly.
            self._log.info("watch_expired", **fields)
        else:
            self._log.warning("watch_failed", **fields)

    def _log_recovery(self) -> None:
        if self._last_logged is not None:
            self._last_logged = None
            self._log.info("api_answers_again", **self._log_fields())

    def _log_fields(self) -> dict[str, object]:
        fields: dict[str, object] = {"kind": self._resource.kind}
        if self._namespace:
            fields["namespace"] = self._namespace
        return fields


def _is_closed_by_peer(error: Unreachable) -> bool:
    """Return whether the other end has broken off a stream, rather than this client."""
    gave_up = isinstance(error, Abandoned) or isinstance(error.__cause__, TimeoutError)
    return error.phase == "exchange" and not gave_up
