"""A child's failure surfaces as one LostError, and a repeated failure is reported once."""

from __future__ import annotations

import asyncio

import pytest

from speaker.processes import child
from speaker.processes.child import LostError, restart_with_backoff, until_lost


async def fail(*errors: Exception) -> None:
    """Run tasks that all fail in the same moment, after the body."""

    async def raise_error(error: Exception) -> None:
        raise error

    async with until_lost() as group:
        for error in errors:
            group.create_task(raise_error(error))


async def test_first_lost_error_is_raised_unwrapped() -> None:
    with pytest.raises(LostError, match=r"^it ended$"):
        await fail(LostError("it ended"), LostError("its pipe is closed"))
    here = asyncio.current_task()
    assert here is not None
    assert not here.cancelling()


async def test_other_exceptions_propagate() -> None:
    fault = KeyError("a fault of ours")
    with pytest.raises(ExceptionGroup) as raised:
        await fail(LostError("it ended"), fault)
    assert fault in raised.value.exceptions


async def test_repeated_failure_is_new_only_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(child, "BACKOFF_S", (0.0,))
    reasons = iter(["no folder", "no folder", "no folder", "killed", "no folder"])
    told: list[tuple[str, bool]] = []

    async def live() -> None:
        if (reason := next(reasons, "")) != "":
            raise LostError(reason)

    await restart_with_backoff(live, lambda reason, _, news: told.append((reason, news)))
    assert told == [("no folder", True), ("no folder", False), ("no folder", False), ("killed", True), ("no folder", True)]
