"""The Worker completes requested work despite failed attempts and cancellation."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from lab.waiting import until
from metallb_py.kube.client import KubeClient
from metallb_py.kube.resources import SERVICES
from metallb_py.kube.worker import Worker
from metallb_py.kube.workqueue import QueueLimits
from tests.support.patience import PATIENCE_S
from tests.support.wires import Lines
from tests.unit.metallb_py.kube.responder import Line, Request, connected, responding

NOWHERE = "http://127.0.0.1:9"


@asynccontextmanager
async def working(
    attempt: Callable[[str], Awaitable[None]], client: KubeClient, first_retry_s: float = 0.01
) -> AsyncIterator[tuple[Worker[str], Lines]]:
    log = Lines()
    pace = QueueLimits(concurrent=2, first_retry_s=first_retry_s)
    worker: Worker[str] = Worker(client, attempt, pace, log=log, failure_event="not_done")
    async with asyncio.TaskGroup() as group, asyncio.timeout(PATIENCE_S):
        task = group.create_task(worker.run(), name="worker")
        yield worker, log
        task.cancel()


async def test_internal_error_is_logged_and_isolated_to_its_key() -> None:
    done: list[str] = []

    async def attempt(key: str) -> None:
        if key == "bad":
            raise ZeroDivisionError("oh")
        done.append(key)

    async with connected(NOWHERE) as client, working(attempt, client, first_retry_s=PATIENCE_S) as (worker, log):
        for key in ("bad", "a", "b"):
            worker.request(key)
        await worker.idle()
        assert done == ["a", "b"]
        (pending,) = worker.pending().values()
        assert (pending.state, pending.error) == ("waiting to retry", "ZeroDivisionError: oh")
        assert log.events()[:2] == ["request_not_made", "not_done"]


async def test_failed_item_is_retried_by_timer() -> None:
    done: list[str] = []

    async def attempt(key: str) -> None:
        if key == "bad" and len(done) < 3:
            raise ZeroDivisionError("oh")
        done.append(key)

    async with connected(NOWHERE) as client, working(attempt, client) as (worker, _):
        for key in ("bad", "a", "b", "c"):
            worker.request(key)
        await until(lambda: "bad" in done)
        assert worker.pending() == {}


async def test_restarted_worker_resumes_unfinished_items() -> None:
    begun = 0
    hangs = asyncio.Event()

    async def attempt(_: str) -> None:
        nonlocal begun
        begun += 1
        if begun == 1:
            hangs.set()
            await asyncio.Event().wait()

    async with connected(NOWHERE) as client:
        worker: Worker[str] = Worker(client, attempt, QueueLimits(), log=None, failure_event="")
        worker.request("a")
        first = asyncio.create_task(worker.run())
        await hangs.wait()
        first.cancel()
        await asyncio.wait([first])
        second = asyncio.create_task(worker.run())
        async with asyncio.timeout(PATIENCE_S):
            await worker.idle()
        second.cancel()
        await asyncio.wait([second])
    assert begun == 2


async def test_pending_items_complete_after_an_outage() -> None:
    async def answer(_: Request, line: Line) -> None:
        await line.answer(200, {"metadata": {"name": "web"}})

    async with responding(answer) as server:
        url = server.url
    tries = 0

    async with connected(url) as client:

        async def attempt(key: str) -> None:
            nonlocal tries
            tries += 1
            await client.get(SERVICES, key, "default")

        async with working(attempt, client) as (worker, _):
            for number in range(100):
                worker.request(f"s{number}")
            await until(lambda: any(one.error for one in worker.pending().values()))
            async with responding(answer, port=int(url.rpartition(":")[2])):
                await until(lambda: not worker.pending())
    assert tries < 150, "only a few asked while it was away"
