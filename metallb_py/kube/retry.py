"""Retry policies: whether a reflector relists or resumes its watch, whether a request is repeated, and after how long. Pure.

The caller supplies time and randomness. The request rate is bounded whatever the server does, and a recovered server is found
quickly.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from http import HTTPStatus
from typing import Final

import msgspec
from msgspec.structs import replace

from metallb_py.kube.errors import Forbidden, Gone, KubeError, Malformed, NotFound, Unauthorized, Unreachable


class Outcome(Enum):
    """How a list or watch ended."""

    LISTED = "the list is complete"
    ENDED = "the server ended the watch"
    EXPIRED = "the resource version has expired"
    NO_CONNECTION = "connection failed"
    BROKEN = "connection interrupted"
    BUSY = "the server is temporarily unavailable"
    UNAUTHORIZED = "unauthorized"
    FORBIDDEN = "forbidden"
    NO_SUCH_KIND = "the resource type is not installed"
    MALFORMED = "malformed response"


class Step(Enum):
    """The next request."""

    LIST = "list"
    WATCH = "watch"


class StepResult(msgspec.Struct, frozen=True):
    """A list or watch that has ended.

    Attributes:
        outcome: how it ended.
        lasted_s: the time from its request to its end.
        opened: whether the server had begun the watch before it ended.
        events: how many lines it brought, bookmarks included.
        retry_after_s: the wait that the server asked for.
    """

    outcome: Outcome
    lasted_s: float = 0.0
    opened: bool = False
    events: int = 0
    retry_after_s: float | None = None


class Backoff(msgspec.Struct, frozen=True):
    """Exponential backoff: the n-th consecutive failure waits min(base * 2^n, cap), times a jitter between 1 and 2."""

    base_s: float = 0.1
    cap_s: float = 5.0
    unreachable_cap_s: float = 2.0
    """The cap while connections fail: attempts cost the server nothing, and its recovery should be noticed soon."""
    longest_retry_after_s: float = 60.0
    quick_s: float = 1.0
    """A watch that stays open this long resets the backoff; a shorter one without events counts as a failure."""


class FailureCounts(msgspec.Struct, frozen=True):
    """Three counters of consecutive failures, each reset by a different success.

    Attributes:
        failures: while the server answered; a watch that was open for a while resets it.
        refused: rejections of a watch from the same resource version; an event or a list resets it.
        unreachable: failed connection attempts; any response resets it, so that an outage does not slow down later requests.
    """

    failures: int = 0
    refused: int = 0
    unreachable: int = 0


class NextStep(msgspec.Struct, frozen=True):
    """Wait, then take the step."""

    step: Step
    wait_s: float
    record: FailureCounts


START: Final = FailureCounts()
DEFAULT_BACKOFF: Final = Backoff()

REFUSALS_BEFORE_LIST: Final = 3
"""A server that compacted its history may answer 500 instead of 410: after this many rejections, list."""

_LIST_AFTER: Final = frozenset({Outcome.EXPIRED, Outcome.NO_SUCH_KIND, Outcome.FORBIDDEN})
"""Outcomes that call for a new list. A client that may list a kind but not watch it polls this way, as a speaker does for Pods
under MetalLB's own Roles."""
_REFUSED: Final = frozenset({Outcome.BUSY, Outcome.MALFORMED, Outcome.ENDED})  # They count towards REFUSALS_BEFORE_LIST.
_FAILURES: Final[Mapping[type[KubeError], Outcome]] = {
    Gone: Outcome.EXPIRED,
    Unauthorized: Outcome.UNAUTHORIZED,
    Forbidden: Outcome.FORBIDDEN,
    NotFound: Outcome.NO_SUCH_KIND,
    Malformed: Outcome.MALFORMED,
}
_PHASES: Final = {"connect": Outcome.NO_CONNECTION, "exchange": Outcome.BROKEN, "answer": Outcome.BUSY}


def outcome_of(error: KubeError) -> Outcome:
    """Classify the error that ended a list or watch."""
    if isinstance(error, Unreachable):
        return _PHASES[error.phase]
    return _FAILURES.get(type(error), Outcome.MALFORMED)


def next_step(
    record: FailureCounts, step: Step, ended: StepResult, *, jitter: float, backoff: Backoff = DEFAULT_BACKOFF
) -> NextStep:
    """Return what to do after `step` has ended; `jitter` is uniform in [0, 1)."""
    if ended.outcome is Outcome.LISTED:
        # A successful list does not reset the failures: otherwise list, failing watch, list, … would never slow down.
        return NextStep(Step.WATCH, 0.0, replace(record, refused=0, unreachable=0))
    if ended.opened and ended.lasted_s >= backoff.quick_s:
        record = START
        if ended.outcome is Outcome.ENDED:
            return NextStep(Step.WATCH, 0.0, START)
    if ended.outcome is Outcome.ENDED and ended.events:
        # Pause briefly, because some servers end the watch after every event. The count of failures stays.
        return NextStep(Step.WATCH, backoff.base_s * (1 + jitter), replace(record, refused=0, unreachable=0))
    if ended.outcome is Outcome.NO_CONNECTION:
        wait_s = backoff_s(backoff.base_s, backoff.unreachable_cap_s, record.unreachable, jitter)
        return NextStep(step, wait_s, replace(record, unreachable=record.unreachable + 1))
    wait_s = backoff_s(backoff.base_s, backoff.cap_s, record.failures, jitter)
    if ended.retry_after_s is not None:
        requested_s = min(ended.retry_after_s, backoff.longest_retry_after_s)
        wait_s = max(wait_s, requested_s + backoff.base_s * jitter)
    refused = record.refused + 1 if ended.outcome in _REFUSED else record.refused
    if ended.events:
        refused = 0  # The resource version has advanced.
    after = FailureCounts(record.failures + 1, refused)
    if step is Step.LIST or ended.outcome in _LIST_AFTER or refused >= REFUSALS_BEFORE_LIST:
        return NextStep(Step.LIST, wait_s, replace(after, refused=0))
    return NextStep(Step.WATCH, wait_s, after)


def repeat_after_s(error: Unreachable, failures: int, *, is_read: bool) -> float | None:
    """Return when to repeat a single request that has failed `failures` times before; None if it must not be repeated.

    As in kubectl, a server that cannot be connected to is reported at once. A write is repeated only if the server asks for
    that, because it may have been applied.
    """
    if error.retry_after_s is not None:
        return error.retry_after_s
    is_broken_read = is_read and error.phase != "connect"
    if error.status == HTTPStatus.TOO_MANY_REQUESTS or is_broken_read:
        return backoff_s(DEFAULT_BACKOFF.base_s, DEFAULT_BACKOFF.cap_s, failures, 0.0)
    return None


def backoff_s(first_s: float, cap_s: float, failures: int, jitter: float) -> float:
    """Return the wait after so many earlier failures in a row. It doubles up to the cap, and `jitter` adds up to 100 %."""
    doublings = min(failures, 30)  # 2^30 exceeds any cap.
    wait_s: float = min(first_s * 2**doublings, cap_s)
    return wait_s * (1 + jitter)
