"""Confines an internal error to the object that caused it.

Reconcile loops handle each object inside `isolate`, which catches the exception. It is logged once per object and message, with
a traceback the first time for each source line, and shown in /status until the same step succeeds. The caller leaves the object
unchanged and continues.
"""

from __future__ import annotations

from collections.abc import Iterator
from types import TracebackType
from typing import Final, Self

import msgspec
from prometheus_client.core import CounterMetricFamily, Metric
from prometheus_client.registry import Collector

from config.text import MESSAGE_MAX, sanitize
from metallb_py.status.daemon import FailingObject, FailuresStatus
from metallb_py.telemetry.log_protocol import Logger

LISTED_MAX: Final = 100
"""How many failing objects /status names."""
REMEMBERED_MAX: Final = 10_000


class _Step(msgspec.Struct, frozen=True):
    """One step with one object: `doing` completes the sentence "failed while …"."""

    object: str
    doing: str


class Failures(Collector):
    """Tracks the objects whose processing currently fails. `total` counts all failures and is exported as a metric."""

    def __init__(self, log: Logger) -> None:
        self.total = 0
        self._log = log
        self._failing: dict[_Step, str] = {}
        self._logged_locations: set[str] = set()

    def isolate(self, what: str, doing: str) -> Attempt:
        """Use as `with failures.isolate("Service team-a/web", "deciding about it"):`, with the whole step inside."""
        return Attempt(self, what, doing)

    def record(self, what: str, doing: str, error: Exception) -> None:
        """Record an exception of a step that was caught elsewhere."""
        step = _Step(what, doing)
        self.total += 1
        text = sanitize(f"{type(error).__name__}: {error}", MESSAGE_MAX)
        if self._failing.get(step) == text:
            return
        self._failing[step] = text
        if len(self._failing) > REMEMBERED_MAX:
            del self._failing[next(iter(self._failing))]
        location = f"{type(error).__name__} {_raised_at(error)}"
        fields: dict[str, object] = {"object": step.object, "doing": step.doing, "error": text, "at": location}
        if location not in self._logged_locations:
            self._logged_locations.add(location)
            fields["exc_info"] = error
        self._log.error("object_failed", **fields)

    def succeeded(self, what: str, doing: str) -> None:
        """Record that a step succeeded."""
        if self._failing:
            self._failing.pop(_Step(what, doing), None)

    def collect(self) -> Iterator[Metric]:
        """Return the count, for a prometheus registry."""
        text = "Internal errors while processing a single object. The log names the object."
        yield CounterMetricFamily("metallb_object_failures", text, self.total)

    def report(self) -> FailuresStatus:
        """Return the objects that fail at present, for /status."""
        by_object = sorted(self._failing.items(), key=lambda item: (item[0].object, item[0].doing))
        listed = by_object[:LISTED_MAX]
        return FailuresStatus(
            total=self.total,
            failing=len(self._failing),
            objects=[FailingObject(object=sanitize(step.object), doing=step.doing, error=text) for step, text in listed],
        )


class Attempt:
    """Context manager for one step on one object. Only cancellation and process exit propagate."""

    __slots__ = ("_doing", "_failures", "_what", "failed")

    def __init__(self, failures: Failures, what: str, doing: str) -> None:
        self.failed = False
        self._failures = failures
        self._what = what
        self._doing = doing

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> bool:
        if error is None:
            self._failures.succeeded(self._what, self._doing)
            return False
        if not isinstance(error, Exception):
            return False
        self.failed = True
        self._failures.record(self._what, self._doing, error)
        return True


def _raised_at(error: Exception) -> str:
    """Return the file and line that raised an exception."""
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    if trace is None:
        return "?"
    _, _, file_name = trace.tb_frame.f_code.co_filename.rpartition("/")
    return f"{file_name}:{trace.tb_lineno}"
