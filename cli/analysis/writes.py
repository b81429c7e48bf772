"""Finds the writes of the controller and the speakers that the API server keeps rejecting. Pure."""

from __future__ import annotations

from typing import Final

from cli.analysis.findings import Finding
from cli.facts.model import Facts, Status

FAILURES_MIN: Final = 3
"""Fewer failures in a row are ordinary, as when an API server restarts."""


def of_service(key: str, facts: Facts) -> str:
    """Return why the controller cannot update a Service's status; empty if it reports no such thing."""
    error = _error((facts.controller or {}).get("pending_writes", {}).get(key, {}))
    return error and f"the API server rejects the controller's status update: {error}"


def from_events(key: str, facts: Facts) -> str:
    """Return the same from the Service's Events, unless the controller has reported another outcome since."""
    reasons = {"StatusWriteFailed", "IPAllocated", "AllocationFailed"}
    last = next((one for one in reversed(facts.about(key).events) if one.reason in reasons), None)
    return last.note if last is not None and last.reason == "StatusWriteFailed" else ""


def check(facts: Facts) -> list[Finding] | None:
    """Return a finding for each daemon and kind of write that fails; None if no daemon responded."""
    found = []
    for status in facts.statuses:
        node = status.get("node") if status.get("component") == "speaker" else None
        queues = {"Service statuses": status.get("pending_writes", {}), **status.get("pending_requests", {})}
        for kind, queue in queues.items():
            if error := next(filter(None, map(_error, queue.values())), ""):
                text = f"the {f'speaker on {node}' if node else 'controller'} cannot write {kind.replace('_', ' ')}: {error}"
                found.append(Finding("LB024", text, nodes=frozenset([node] if node else ())))
    return list(dict.fromkeys(found)) if facts.statuses else None


def _error(pending: Status) -> str:
    return str(pending["error"]) if pending.get("failures", 0) >= FAILURES_MIN else ""
