"""Leader election with a Lease: sends the API requests that the state machine in lease.py asks for.

Callers check leads() immediately before each leader-only action, and stop when until_lost() returns. Two things differ from
client-go's leader election:

* A process without RBAC permission for Leases leads without a Lease, and logs that. Such a deployment must have one replica.
  A permission that is granted later is picked up.
* An idle leader without a standby *rests*: it stops renewing its Lease, to spare etcd the writes. The client calls
  before_write() before each write, which wakes such a leader, and waits until the Lease is renewed.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, Final

from msgspec.structs import replace

from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import AlreadyExists, Conflict, Forbidden, KubeError, NotFound
from metallb_py.kube.lease import Candidate, ClockReading, LeaseRecord, LeaseTiming, Probe, Put, Read, Rests, Wait
from metallb_py.kube.objects import RawObject
from metallb_py.kube.rbac import is_rbac_ready
from metallb_py.kube.resources import EVENTS, LEASES, Resource
from metallb_py.telemetry.log_protocol import Logger

CALL_LIMIT_S: Final = 5.0
"""The longest timeout of a request."""
SLOW_CALL_S: Final = 2.0
"""The shortest timeout of a request, unless the leadership ends sooner. Kubernetes' objective for a write is 1 s."""
RELEASE_LIMIT_S: Final = 1.0
"""How long a process that stops tries to release its Lease."""
JITTER: Final = 0.2
"""A standby lengthens each wait by up to this fraction, so that standbys do not poll in step."""


class Clocks:
    """Reads the host's clocks so that a leader notices when it has been suspended.

    CLOCK_MONOTONIC, the `slow` clock, stops during a suspend. CLOCK_BOOTTIME does not, and the wall clock is corrected after a
    VM pause. So the `fast` clock advances by the largest step that any of the three has made. Setting the wall clock forward
    only makes a leader renew early.
    """

    def __init__(self) -> None:
        self._last = self._read()
        self._fast = 0.0

    def _read(self) -> tuple[float, float, float]:
        return time.monotonic(), time.clock_gettime(time.CLOCK_BOOTTIME), time.time()

    def __call__(self) -> ClockReading:
        """Read the clocks."""
        now = self._read()
        steps_s = [after - before for after, before in zip(now, self._last, strict=True)]
        self._fast += max(0.0, *steps_s)
        self._last = now
        return ClockReading(now[0], self._fast)


class LeaderElector:
    """Competes for one Lease on behalf of this process.

    Keep run() running in a task. Await until_leading(), and do the leader's work until until_lost() returns. Call release()
    at the end. `is_alone` returns whether no other replica is running, which allows the leader to rest.
    """

    def __init__(
        self,
        client: KubeClient,
        *,
        namespace: str,
        name: str,
        identity: str,
        timing: LeaseTiming,
        log: Logger,
        is_alone: Callable[[], bool] = lambda: False,
        clock: Callable[[], ClockReading] | None = None,
    ) -> None:
        self.candidate = Candidate(identity, timing)
        self.tried = asyncio.Event()
        """Set after the first attempt to get the Lease, whatever its result."""
        self.since = 0.0
        """When this process began to lead, by the clock of the event loop."""
        self._client = client
        self._namespace = namespace
        self._name = name
        self._log = log
        self._clock = clock or Clocks()
        self._rng = random.Random()  # noqa: S311 - jitter, not security
        self._leading = asyncio.Event()
        self._lost = asyncio.Event()
        self._lost.set()
        self._is_alone = is_alone
        self._write_wanted = asyncio.Event()
        """Set by before_write(), to wake run() from a rest."""
        self._step_taken = asyncio.Event()
        """Set by run() after each step, so that before_write() checks again."""
        client.before_write.append(self.before_write)

    async def before_write(self, resource: Resource[Any]) -> None:
        """If this leader rests, wake it and wait until it has renewed the Lease. Events need no Lease.

        Raises:
            KubeError: the Lease could not be renewed, so this process no longer leads.
        """
        if resource.kind in {LEASES.kind, EVENTS.kind}:
            return
        self.candidate.wants_to_write(self._clock())
        while self.candidate.must_renew_first:
            self._write_wanted.set()
            self._step_taken.clear()
            await self._step_taken.wait()
            if not self.leads():
                raise KubeError(f"{resource.kind} not written: this process no longer holds the Lease {self._name}")
            self.candidate.wants_to_write(self._clock())

    def leads(self) -> bool:
        """Whether this process is the leader right now."""
        return self.candidate.leads(self._clock())

    async def until_leading(self) -> None:
        """Return once this process leads."""
        await self._leading.wait()

    async def until_lost(self) -> None:
        """Wait until the leadership is lost."""
        await self._lost.wait()

    async def run(self) -> None:
        """Keep or await the leadership until cancelled."""
        while True:
            step = self.candidate.next(self._clock(), alone=self._is_alone())
            match step:
                case Wait(for_s):
                    await self._sleep(for_s)
                case Read():
                    await self._send(self._read())
                case Probe():
                    await self._send(self._check_rbac())
                case Put():
                    await self._send(self._put(step))
            self._announce_leadership_change()
            self._step_taken.set()

    async def _sleep(self, for_s: float) -> None:
        """Sleep until the next step is due."""
        leadership_left_s = self.candidate.remaining_s(self._clock())
        if isinstance(self.candidate.role, Rests):  # A write ends the rest early.
            self._write_wanted.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(for_s):
                    await self._write_wanted.wait()
        elif leadership_left_s:  # A leader wakes in time to step down.
            await asyncio.sleep(min(for_s, leadership_left_s))
        else:  # A standby.
            await self._client.pause(for_s * (1 + JITTER * self._rng.random()))

    def _request_timeout_s(self) -> float:
        """Return the next request's timeout. A leader keeps half of its remaining time for a retry, if there is enough."""
        leadership_left_s = self.candidate.remaining_s(self._clock())
        if not leadership_left_s:
            return CALL_LIMIT_S
        with_time_to_retry_s = max(leadership_left_s / 2, SLOW_CALL_S)
        return min(CALL_LIMIT_S, leadership_left_s, with_time_to_retry_s)

    async def _send(self, request: Awaitable[None]) -> None:
        """Run an API request with a timeout, and report a failure to the state machine."""
        timeout_s = self._request_timeout_s()
        sent = self._clock()
        led_without_lease = self.candidate.without_lease
        try:
            async with asyncio.timeout(timeout_s):
                await request
        except Forbidden as error:
            self.candidate.forbidden(sent, self._clock())
            if self.candidate.without_lease and not led_without_lease:
                remedy = "run one replica, or grant get, create, update on leases"
                self._log.warning("leads_without_lease", error=error.message, remedy=remedy)
        except (KubeError, TimeoutError) as error:
            self.candidate.failed(self._clock())
            self._log.warning("lease_not_reached", lease=self._name, error=str(error) or "timed out")
            self.tried.set()

    async def _check_rbac(self) -> None:
        """After a 403, find out whether only Leases are forbidden. An API server that is starting denies everything."""
        served = await is_rbac_ready(self._client, self._namespace)
        self.candidate.probed(self._clock(), served=served)
        if not served:
            self._log.warning("lease_not_reached", lease=self._name, error="the API server denies all requests")
            self.tried.set()

    async def _read(self) -> None:
        """Read the Lease, and pass it to the state machine."""
        try:
            lease = await self._client.get(LEASES, self._name, self._namespace)
        except NotFound:
            self.candidate.observed(None, None, self._clock())
        else:
            record = record_of(lease)
            self.candidate.observed(record, lease.metadata.resource_version, self._clock())
            is_held_by_another = record.holder not in {"", self.candidate.identity}
            if is_held_by_another:
                self.tried.set()

    async def _put(self, put: Put) -> None:
        """Acquire or renew the Lease, and pass the result to the state machine."""
        sent = self._clock()
        try:
            record, version = await self._write(put)
        except AlreadyExists, Conflict, NotFound:
            self.candidate.refused()
            self.tried.set()
        else:
            self.candidate.written(record, version, sent, self._clock())

    async def _write(self, put: Put) -> tuple[LeaseRecord, str]:
        """Create or replace the Lease. Return what was written, and its resourceVersion."""
        now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")  # A MicroTime of meta/v1 always has six digits there.
        acquired = now if put.acquires else put.record.acquired
        record = replace(put.record, acquired=acquired, renewed=now)
        body = document(record, self._namespace, self._name, put.version)
        if put.version is None:
            written = await self._client.create(LEASES, body, namespace=self._namespace)
        else:
            written = await self._client.update(LEASES, self._name, body, namespace=self._namespace)
        return record, written.metadata.resource_version

    def _announce_leadership_change(self) -> None:
        """If the leadership has begun or ended, log that, and wake until_leading() or until_lost()."""
        leads = self.leads()
        if leads and not self._leading.is_set():
            self._log.info("leading", lease=self._name, identity=self.candidate.identity)
            self._begin_term()
        elif not leads and self._leading.is_set():
            self._log.warning("leadership_lost", lease=self._name, holder=self.candidate.holder)
            self._leading.clear()
            self._lost.set()

    def _begin_term(self) -> None:
        self.candidate.wants_to_write(self._clock())  # A new leader has work, so it must not rest yet.
        self.since = asyncio.get_running_loop().time()
        self._lost.clear()
        self._leading.set()
        self.tried.set()

    async def release(self) -> None:
        """Release the Lease so that no replica has to wait. Call it after run() and all leader work have stopped."""
        self._leading.clear()
        self._lost.set()
        if self.candidate.without_lease:
            return
        try:
            async with asyncio.timeout(RELEASE_LIMIT_S):
                await self._read()
                while put := self.candidate.release():
                    with suppress(Conflict):
                        await self._write(put)
                        return
                    await self._read()  # A conflict: our last renewal has reached the API server only now.
        except (KubeError, TimeoutError) as error:
            self._log.warning("lease_not_released", lease=self._name, error=str(error) or "timed out")


def record_of(lease: RawObject) -> LeaseRecord:
    """Return the content of a Lease."""
    spec: dict[str, Any] = lease.document.get("spec") or {}
    return LeaseRecord(
        holder=spec.get("holderIdentity") or "",
        duration_s=spec.get("leaseDurationSeconds") or 1,
        acquired=spec.get("acquireTime") or "",
        renewed=spec.get("renewTime") or "",
        transitions=spec.get("leaseTransitions") or 0,
    )


def document(record: LeaseRecord, namespace: str, name: str, version: str | None) -> dict[str, Any]:
    """Return the Lease with this content; with a version, only that revision is replaced."""
    metadata = {"namespace": namespace, "name": name}
    if version:
        metadata["resourceVersion"] = version
    return {
        "apiVersion": LEASES.api_version,
        "kind": LEASES.kind,
        "metadata": metadata,
        "spec": {
            "holderIdentity": record.holder,
            "leaseDurationSeconds": record.duration_s,
            "acquireTime": record.acquired,
            "renewTime": record.renewed,
            "leaseTransitions": record.transitions,
        },
    }
