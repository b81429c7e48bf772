from __future__ import annotations

import asyncio
from typing import Any

import pytest
from prometheus_client import CollectorRegistry

from metallb_py.kube.error_isolation import Failures
from tests.support.status_documents import as_document


class Lines:
    def __init__(self) -> None:
        self.said: list[dict[str, Any]] = []

    def error(self, event: str, /, **facts: object) -> None:
        self.said.append({"event": event, **facts})


def attempt(failures: Failures, name: str, error: BaseException | None) -> None:
    with failures.isolate(f"Service ns/{name}", "deciding about it"):
        if error is not None:
            raise error


def test_failure_is_logged_once_per_object_with_one_traceback() -> None:
    log = Lines()
    failures = Failures(log)
    for name in ("a", "a", "b"):
        attempt(failures, name, ValueError("no such thing"))
    assert [line["object"] for line in log.said] == ["Service ns/a", "Service ns/b"]
    assert ["exc_info" in line for line in log.said] == [True, False]
    assert failures.total == 3


def test_different_error_of_the_same_object_is_logged() -> None:
    log = Lines()
    failures = Failures(log)
    attempt(failures, "a", ValueError("one"))
    attempt(failures, "a", ValueError("two"))
    assert [line["error"] for line in log.said] == ["ValueError: one", "ValueError: two"]


def test_a_failing_object_is_listed_until_the_step_succeeds() -> None:
    failures = Failures(Lines())
    attempt(failures, "a", ValueError("\x1b" * 100_000))
    listed: Any = as_document(failures.report().objects)
    assert [(one["object"], one["doing"]) for one in listed] == [("Service ns/a", "deciding about it")]
    assert listed[0]["error"].isprintable()
    assert len(listed[0]["error"]) <= 1024
    attempt(failures, "a", None)
    assert as_document(failures.report()) == {"total": 1, "failing": 0, "objects": []}


def test_cancellation_is_not_caught() -> None:
    failures = Failures(Lines())
    with pytest.raises(asyncio.CancelledError):
        attempt(failures, "a", asyncio.CancelledError())
    assert failures.total == 0


def test_failures_are_a_metric() -> None:
    registry = CollectorRegistry()
    failures = Failures(Lines())
    registry.register(failures)
    attempt(failures, "a", ValueError("one"))
    assert registry.get_sample_value("metallb_object_failures_total") == 1
