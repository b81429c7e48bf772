"""The leader election state machine, based on a coordination.k8s.io Lease. Pure; metallb_py.kube.leader_election does the I/O.

Two rules ensure that there is at most one leader, however long processes, requests or responses are delayed:

- A leader stops `renew_deadline_s` after it sent its last successful renewal, measured on the `fast` clock, whether or not it
  can reach the API server.
- A candidate takes over only after seeing the same Lease revision for the holder's `duration_s`, measured on the `slow` clock
  from when it read it, and only by replacing that revision.

A Lease is taken at once if it was released or is held under the process's own name: a Pod restarts a container only after the
previous one has exited. Clocks of different hosts are never compared.

A leader without a standby rests while it has nothing to write: it lets the Lease expire, and renews it before its next write.
That renewal replaces a revision in its own name, which proves that nobody else has led meanwhile, so its term goes on.

A leader whose renewals come too late for a short Lease writes a longer duration for a while.

If the Role has no permission for Leases, as in MetalLB, the process leads without one. One 403 does not prove that, because a
starting API server denies everything. The server must either deny Leases while allowing something else in the same Role, or
deny them for `FORBIDDEN_GRACE_S`. A process that leads without a Lease keeps requesting it, and steps down if it names another
holder.
"""

from __future__ import annotations

from enum import Enum
from math import inf
from typing import Final

import msgspec
from msgspec.structs import replace

FORBIDDEN_GRACE_S: Final = 30.0
"""Longer than any API server takes to load RBAC rules."""
SHORTEST_PAUSE_S: Final = 0.05
RELEASED_FOR_S: Final = 1
"""The duration in a released Lease: the API demands at least one second."""
IDLE_S: Final = 60.0
"""A lone leader rests this long after it began its last write. No request lasts that long."""
REST_S: Final = 300.0
"""A resting leader still renews this often, and so learns that it is cut off or replaced."""
EXTENDED_DURATION_S: Final = 15
EXTENDED_FOR_S: Final = 300.0
"""How long after the last late renewal a shorter Lease is written with EXTENDED_DURATION_S."""


class ClockReading(msgspec.Struct, frozen=True):
    """Two clocks read together, in seconds: `slow` never runs faster than real time, and `fast` never slower."""

    slow: float
    fast: float


class LeaseTiming(msgspec.Struct, frozen=True):
    """Leader election timing.

    Attributes:
        duration_s: how long others wait; whole seconds, because the API has only these.
        renew_deadline_s: how long a leader continues after its last renewal.
        renew_s: the time from one renewal to the next.
        retry_s: the time between reads of another holder's Lease, and after a failure.
    """

    duration_s: int = 15
    renew_deadline_s: float = 10.0
    renew_s: float = 5.0
    retry_s: float = 2.0

    def problem(self) -> str:
        """Return why the timing is invalid; empty if it is valid."""
        if self.duration_s < 1:
            return "the lease duration must be at least one second"
        if not 0 < self.renew_s < self.renew_deadline_s < self.duration_s:
            return "the lease duration must exceed the renew deadline, which must exceed the renew interval"
        return "" if self.retry_s > 0 else "the retry period must be positive"

    @classmethod
    def of(cls, duration_s: int) -> LeaseTiming:
        """Return the timing for this duration, in the default proportions."""
        return cls(duration_s, duration_s * 2 / 3, duration_s / 3, duration_s * 2 / 15)

    def extended(self) -> LeaseTiming:
        """Return the timing for a slow API server. Renewals are as frequent, but may take longer."""
        if self.duration_s >= EXTENDED_DURATION_S:
            return self
        renew_deadline_s = self.renew_deadline_s * EXTENDED_DURATION_S / self.duration_s
        return replace(self, duration_s=EXTENDED_DURATION_S, renew_deadline_s=renew_deadline_s)


class LeaseRecord(msgspec.Struct, frozen=True):
    """The content of a Lease. Times are those of the API (RFC 3339 with microseconds)."""

    holder: str = ""
    duration_s: int = RELEASED_FOR_S
    acquired: str = ""
    renewed: str = ""
    transitions: int = 0


class Wait(msgspec.Struct, frozen=True):
    """Do nothing for this time."""

    for_s: float


class Read(msgspec.Struct, frozen=True):
    """Read the Lease, then call `observed`; call `forbidden` after a 403, `failed` when the result is unknown."""


class Probe(msgspec.Struct, frozen=True):
    """Request something else that the same Role grants, then call `probed`."""


class Put(msgspec.Struct, frozen=True):
    """Write the Lease: replace the revision `version`, or create the Lease if there is none.

    Then call `written`, or `refused` after a conflict, `forbidden` after a 403, `failed` when the result is unknown. With
    `acquires` the time of acquisition is now; otherwise it is that of the record. The time of renewal is always now.
    """

    record: LeaseRecord
    version: str | None
    acquires: bool


Step = Wait | Read | Probe | Put


class Follows(msgspec.Struct, frozen=True):
    """The candidate does not hold the Lease."""


class Holds(msgspec.Struct, frozen=True):
    """It renews regularly. Without a renewal, its term ends at `until`, on the `fast` clock."""

    until: float


class Rests(msgspec.Struct, frozen=True):
    """It leads, but lets the Lease expire on purpose, so it must not write. It wakes at `until` at the latest."""

    until: float


class Wakes(msgspec.Struct, frozen=True):
    """It leads, but must not write before its first renewal after a rest."""

    since: float


type Role = Follows | Holds | Rests | Wakes
"""What a candidate does with the Lease.

    role      event                                              next role
    any       a write succeeds                                   Holds
    any       a conflict, another holder, or release()           Follows
    Holds     it is alone, and has written nothing for IDLE_S    Rests
    Rests     it wants to write, is not alone, or REST_S pass    Wakes
    Wakes     its requests fail for `renew_deadline_s`           Follows
"""


class _Duration:
    """Chooses the timing of the next write: the configured one, or after a late renewal the extended one."""

    def __init__(self, configured: LeaseTiming) -> None:
        self._configured = configured
        self._renewal_due_at = inf
        """When the last renewal runs out, by the configured timing."""
        self._extended_until = -inf

    def timing_at(self, now: ClockReading) -> LeaseTiming:
        """Return the timing to write now."""
        self._extend_if_late(now)
        return self._configured.extended() if now.slow < self._extended_until else self._configured

    def renewed(self, sent: ClockReading, now: ClockReading) -> None:
        """Record that a renewal begun at `sent` succeeded."""
        self._extend_if_late(now)
        self._renewal_due_at = sent.slow + self._configured.renew_deadline_s

    def lost(self, now: ClockReading) -> None:
        """Record that the Lease names another holder, or none."""
        self._extend_if_late(now)
        self.expect_no_renewal()

    def expect_no_renewal(self) -> None:
        """Stop counting the time since the last renewal as lateness."""
        self._renewal_due_at = inf

    def _extend_if_late(self, now: ClockReading) -> None:
        if now.slow >= self._renewal_due_at:
            self._extended_until = now.slow + EXTENDED_FOR_S


class _Permission(Enum):
    """What a candidate knows about its Role's permission for Leases.

        state          next state
        PRESUMED       PROBING after a 403
        PROBING        DENIED_ALONE or ALL_DENIED, by the result of the Probe
        ALL_DENIED     after a 403: MISSING if FORBIDDEN_GRACE_S are over and the Lease is free, and otherwise PROBING
        DENIED_ALONE   MISSING after a 403, if the Lease is free

    A successful write, or another holder's Lease, returns every state to PRESUMED. So does an outage, except for MISSING.
    """

    PRESUMED = "no request is known to be denied"
    PROBING = "it asks whether the API server serves something else that the Role grants"
    ALL_DENIED = "the API server denies that too, so it may be starting"
    DENIED_ALONE = "the API server serves that"
    MISSING = "it leads without a Lease"


class Candidate:
    """A leader election candidate. Call `next`, perform the step, report the result, and repeat."""

    def __init__(self, identity: str, timing: LeaseTiming) -> None:
        self.identity = identity
        self.timing = timing
        self.role: Role = Follows()
        self._duration = _Duration(timing)
        self._busy_at = -inf
        """When the process last wanted to write."""

        # The Lease, as it was last read or written.
        self._record: LeaseRecord | None = None
        self._version: str | None = None
        self._seen_at: float | None = None  # When `_version` was first seen, on the `slow` clock.

        self._permission = _Permission.PRESUMED
        self._forbidden_since = 0.0
        """When the permission last ceased to be PRESUMED."""

        # The next request.
        self._next_at = 0.0
        self._must_read = True

    @property
    def holder(self) -> str:
        """The holder of the Lease, as far as known."""
        return self._record.holder if self._record is not None else ""

    @property
    def without_lease(self) -> bool:
        """Whether it leads without a Lease, for lack of RBAC permission."""
        return self._permission is _Permission.MISSING

    @property
    def must_renew_first(self) -> bool:
        """Whether it leads, but has let the Lease expire on purpose. A write must then wait for a renewal."""
        return isinstance(self.role, Rests | Wakes)

    def leads(self, now: ClockReading) -> bool:
        """Return whether this process may decide now. Ask immediately before every action, and see `must_renew_first`."""
        return self.without_lease or self.must_renew_first or self.remaining_s(now) > 0

    def wants_to_write(self, now: ClockReading) -> None:
        """Report that the process is about to write something. That ends a rest, and postpones the next one."""
        self._busy_at = now.slow
        if isinstance(self.role, Rests):
            self._wake(now)

    def remaining_s(self, now: ClockReading) -> float:
        """Return how long it may continue without another renewal; 0 if it does not hold the Lease."""
        return max(0.0, self.role.until - now.fast) if isinstance(self.role, Holds) else 0.0

    def next(self, now: ClockReading, *, alone: bool = False) -> Step:
        """Return what to do now. `alone` says that no other candidate is known; safety does not depend on it."""
        self._follow_rest(now, alone=alone)
        if isinstance(self.role, Rests):
            return Wait(self.timing.renew_s)
        if now.slow < self._next_at:
            return Wait(self._next_at - now.slow)
        if self._permission is _Permission.PROBING:
            return Probe()
        if self._must_read:
            return Read()
        timing = self._duration.timing_at(now)
        if self._record is None:
            return Put(LeaseRecord(self.identity, timing.duration_s), None, acquires=True)
        if self._record.holder == self.identity:
            if isinstance(self.role, Holds):  # A shorter duration counts as soon as it is stored, even if the response is lost.
                self.role = Holds(until=min(self.role.until, now.fast + timing.renew_deadline_s))
            renewed = replace(self._record, duration_s=timing.duration_s)
            is_same_term = isinstance(self.role, Wakes) or self.remaining_s(now) > 0
            return Put(renewed, self._version, acquires=not is_same_term)
        if self._is_free(now):
            taken = LeaseRecord(self.identity, timing.duration_s, transitions=self._record.transitions + 1)
            return Put(taken, self._version, acquires=True)
        self._must_read = True
        free_in_s = 0.0 if self._seen_at is None else self._seen_at + self._record.duration_s - now.slow
        self._next_at = now.slow + min(self.timing.retry_s, max(free_in_s, SHORTEST_PAUSE_S))
        return Wait(self._next_at - now.slow)

    def _follow_rest(self, now: ClockReading, *, alone: bool) -> None:
        if isinstance(self.role, Rests):
            if not alone or now.slow >= self.role.until:
                self._wake(now)
            return
        is_idle = now.slow - self._busy_at >= IDLE_S
        is_settled = self.remaining_s(now) > 0 and not self._must_read
        if alone and is_idle and is_settled:
            self.role = Rests(until=now.slow + REST_S)
            self._duration.expect_no_renewal()

    def _wake(self, now: ClockReading) -> None:
        self.role = Wakes(since=now.slow)
        self._next_at = now.slow

    def _is_free(self, now: ClockReading) -> bool:
        if self._record is None or self._record.holder in {"", self.identity}:
            return True
        return self._seen_at is not None and now.slow - self._seen_at >= self._record.duration_s

    def observed(self, record: LeaseRecord | None, version: str | None, now: ClockReading) -> None:
        """Report the Lease that was read (None: there is none) and its version."""
        if version != self._version or self._seen_at is None:
            self._seen_at = now.slow
        self._record = record
        self._version = version
        self._must_read = False
        if self.holder != self.identity:
            self.role = Follows()
            self._duration.lost(now)
        if not self._is_free(now):
            self._permission = _Permission.PRESUMED

    def written(self, record: LeaseRecord, version: str, sent: ClockReading, now: ClockReading) -> None:
        """Report that a write begun at `sent` succeeded."""
        is_extended = record.duration_s > self.timing.duration_s
        timing = self.timing.extended() if is_extended else self.timing
        self._duration.renewed(sent, now)
        self.role = Holds(until=sent.fast + timing.renew_deadline_s)
        self._record = record
        self._version = version
        self._seen_at = sent.slow
        self._permission = _Permission.PRESUMED
        self._next_at = sent.slow + self.timing.renew_s

    def refused(self) -> None:
        """Report a write conflict. The Lease is read again at once."""
        self.role = Follows()
        self._must_read = True

    def failed(self, now: ClockReading) -> None:
        """Report an unknown result. Try again soon; a leader continues until its time is up."""
        if not self.without_lease:
            self._permission = _Permission.PRESUMED  # After an outage, the API server may deny everything for a while.
        self._schedule_read(now)

    def forbidden(self, sent: ClockReading, now: ClockReading) -> None:
        """Report that a request begun at `sent` got a 403."""
        self._schedule_read(now)
        if self._permission is _Permission.PRESUMED:
            self._forbidden_since = now.slow
        grace_expired = sent.slow - self._forbidden_since >= FORBIDDEN_GRACE_S
        is_rbac_ready = self._permission in {_Permission.DENIED_ALONE, _Permission.MISSING}
        lacks_permission = is_rbac_ready or grace_expired
        if lacks_permission and self._is_free(now):
            self._permission = _Permission.MISSING
            if self.must_renew_first:  # No renewal can come, and none is needed.
                self.role = Follows()
            self._next_at = now.slow + self.timing.renew_s
        elif not is_rbac_ready:
            self._permission = _Permission.PROBING
            self._next_at = now.slow

    def probed(self, now: ClockReading, *, served: bool) -> None:
        """Report whether the API server serves something else that our Role grants."""
        if served:
            self._permission = _Permission.DENIED_ALONE
        else:
            self._permission = _Permission.ALL_DENIED
            self._schedule_read(now)

    def _schedule_read(self, now: ClockReading) -> None:
        self._must_read = True
        if isinstance(self.role, Wakes) and now.slow - self.role.since >= self.timing.renew_deadline_s:
            self.role = Follows()
        remaining_s = self.remaining_s(now)
        pause_s = max(remaining_s / 4, SHORTEST_PAUSE_S) if remaining_s else self.timing.retry_s
        self._next_at = now.slow + min(self.timing.retry_s, pause_s)

    def release(self) -> Put | None:
        """Stop leading for good; return what to write so that no replica has to wait. None if the Lease is not ours.

        Read the Lease before this call: the API server may have a renewal whose response never came.
        """
        self.role = Follows()
        if self._record is None or self._record.holder != self.identity:
            return None
        return Put(replace(self._record, holder="", duration_s=RELEASED_FOR_S), self._version, acquires=False)
