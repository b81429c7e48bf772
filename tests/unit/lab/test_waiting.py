"""The one helper that waits for a condition."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from lab.waiting import WaitTimeoutError, until, wait_for

Wait = Callable[..., Any]


@pytest.fixture(params=["wait_for", "until"])
def wait(request: pytest.FixtureRequest) -> Wait:
    def in_a_loop(*arguments: Any, **options: Any) -> Any:
        with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
            return runner.run(until(*arguments, **options))

    return wait_for if request.param == "wait_for" else in_a_loop


def giving(*outcomes: object) -> Callable[[], object]:
    """Return a condition that returns or raises these, one for each attempt."""
    remaining = list(outcomes)

    def condition() -> object:
        if isinstance(outcome := remaining.pop(0), Exception):
            raise outcome
        return outcome

    return condition


def test_the_first_true_value_is_returned(wait: Wait) -> None:
    assert wait(giving(None, False, 0, [], "first", "second")) == "first"


def test_only_the_named_errors_are_retried(wait: Wait) -> None:
    with pytest.raises(KeyError):
        wait(giving(ConnectionRefusedError(), KeyError(), True), retry=OSError)


def test_timeout_names_the_condition_and_the_last_error(wait: Wait) -> None:
    def refused() -> None:
        raise OSError("refused")

    with pytest.raises(WaitTimeoutError, match=r"^timed out after 0.01 s waiting for the server: refused$"):
        wait(refused, "the server", timeout_s=0.01, retry=OSError)


def test_a_timeout_without_a_description_names_the_condition(wait: Wait) -> None:
    def never() -> bool:
        return False

    with pytest.raises(WaitTimeoutError, match=r"waiting for .*never$"):
        wait(never, timeout_s=0)


async def test_until_awaits_an_async_condition() -> None:
    found: list[str] = []

    async def look() -> list[str]:
        asyncio.get_running_loop().call_soon(found.append, "late")
        return found.copy()

    assert await until(look) == ["late"]
