"""Finds the writes of the controller and the speakers that the API server keeps rejecting. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from lbctl.analysis.findings import Finding
from lbctl.facts.model import Facts
from lbctl.facts.statuses import AnyStatus, name_of
from metallb_py.status.controller import ControllerStatus
from metallb_py.status.daemon import PendingWrite, WriteQueue
from metallb_py.status.speaker import SpeakerStatus

FAILURES_MIN: Final = 3
"""Fewer failures in a row are ordinary, as when an API server restarts."""


def of_service(key: str, facts: Facts) -> str:
    """Return why the controller cannot update a Service's status; empty if it reports no such thing."""
    queue = None if facts.controller is None else facts.controller.pending_writes
    if queue is None or key not in queue:
        return ""
    error = _error(queue[key])
    if not error:
        return ""
    return f"the API server rejects the controller's status update: {error}"


def from_events(key: str, facts: Facts) -> str:
    """Return why a Service's status update failed, from its Events; empty if a later Event reports another outcome."""
    reasons = {"StatusWriteFailed", "IPAllocated", "AllocationFailed"}
    outcomes = [event for event in facts.about(key).events if event.reason in reasons]
    if outcomes and outcomes[-1].reason == "StatusWriteFailed":
        return outcomes[-1].note
    return ""


def check(facts: Facts) -> list[Finding] | None:
    """Return a finding for each daemon and kind of write that fails; None if that is unknown."""
    findings = []
    all_known = bool(facts.statuses)
    for status in facts.statuses:
        for kind, queue in _queues(status).items():
            if queue is None:
                all_known = False
                continue
            errors = (_error(pending) for pending in queue.values())
            if first_error := next(filter(None, errors), ""):
                finding = Finding("LB024", f"{name_of(status)} cannot write {kind.replace('_', ' ')}: {first_error}")
                if isinstance(status, SpeakerStatus):
                    finding = finding.on(status.node).seen_at(status.node, f"{kind}: {first_error}")
                findings.append(finding)
    if findings or all_known:
        return list(dict.fromkeys(findings))
    return None


def _queues(status: AnyStatus) -> Mapping[str, WriteQueue | None]:
    """Return a daemon's pending writes by kind; None where they are unknown."""
    queues: dict[str, WriteQueue | None] = {}
    if isinstance(status, ControllerStatus):
        queues["Service statuses"] = status.pending_writes
    if status.pending_requests is None:
        queues["other objects"] = None
    else:
        queues |= status.pending_requests
    return queues


def _error(pending: PendingWrite) -> str:
    if pending.failures < FAILURES_MIN:
        return ""
    return pending.error or ""
