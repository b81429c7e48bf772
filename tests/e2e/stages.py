"""A lab with the product and some Services, which are removed after the test."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from lab.harness.stage import NAMESPACE, Stage
from lab.waiting import until
from metallb_py.kube.errors import KubeError
from metallb_py.kube.resources import SERVICES
from tests.support.labs import Lab


@asynccontextmanager
async def a_stage(lab: Lab, *services: str) -> AsyncIterator[Stage]:
    """The lab with the product, a pool and web servers, and these Services; they are gone afterwards."""
    async with Stage.set(lab.paths) as stage:
        for name in services:
            await stage.create_service(name)
        try:
            yield stage
        finally:
            stage.client.stop()
            lab.handle.heal()
            for name in await addresses(stage):
                await stage.delete_service(name)


async def once_possible[T](act: Callable[[], Awaitable[T]], what: str) -> T:
    """Do something in the API as soon as it can be done; returns what came of it."""

    async def done() -> tuple[T]:
        return (await act(),)

    return (await until(done, what, retry=KubeError))[0]


async def good_answers(stage: Stage, address: str, count: int = 20) -> None:
    """The client gets so many good answers from an address, started from now on."""
    since = time.monotonic()
    stage.client.start(address)
    good = [each for each in stage.client.attempts if each.good]
    await stage.client.until(
        lambda: (
            len([a for a in stage.client.attempts if a.good and a.address == address and a.start >= since]) >= count or None
        ),
        what=f"{count} good answers from {address} (before: {len(good)})",
    )
    stage.client.stop()


async def addresses(stage: Stage) -> dict[str, str]:
    """The Services of these tests with their addresses, once the API server says so."""
    services, _ = await once_possible(lambda: stage.kube.list(SERVICES, namespace=NAMESPACE), "a list of Services")
    return {s.metadata.name: each.ip for s in services for each in s.status.load_balancer.ingress or ()}
