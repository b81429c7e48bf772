"""What a watch on the API server sees: when Services get their IPs, and how often objects are written."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Any, Final

from lab.waiting import until
from metallb_py.kube import objects
from metallb_py.kube.client import EventKind, KubeClient
from metallb_py.kube.resources import SERVICES, Resource, resource_of

STATES: Final = resource_of("ConfigurationState")
QUIET_S: Final = 3.0
"""No write for this long means that the work is done."""


class Addresses:
    """Records when a watch first showed each Service, and when it first had an IP."""

    def __init__(self, client: KubeClient) -> None:
        self._client = client
        self.seen: dict[str, float] = {}
        self.got: dict[str, float] = {}

    async def until(self, met: Callable[[], bool]) -> None:
        """Wait for a condition on the recorded times."""
        await until(met, "the Services' IPs", timeout_s=600)

    async def follow(self) -> None:
        """Watch until cancelled."""
        services, version = await self._client.list(SERVICES)
        for service in services:
            self._take(service)
        async for event in self._client.watch(SERVICES, resource_version=version, timeout_s=3000):
            if event.object is not None:
                self._take(event.object)

    def _take(self, service: objects.Service) -> None:
        name, now = service.metadata.name, time.perf_counter()
        self.seen.setdefault(name, now)
        if service.status.load_balancer.ingress:
            self.got.setdefault(name, now)


class Writes:
    """Records the time of each write by kind, from watches. Service creations are the client's and do not count."""

    def __init__(self, written: Sequence[Resource[Any]]) -> None:
        self.at: dict[str, list[float]] = {resource.kind: [] for resource in written}

    async def follow(self, client: KubeClient, resource: Resource[Any], version: str) -> None:
        """Watch one kind from a version on, until cancelled."""
        async for event in client.watch(resource, resource_version=version, timeout_s=3000):
            ours = event.object is not None and event.object.metadata.namespace != "kube-system"
            if ours and not (resource is SERVICES and event.kind is EventKind.ADDED):
                self.at[resource.kind].append(time.perf_counter())

    async def until_quiet(self) -> None:
        """Return once nothing has been written for a while."""
        await until(
            lambda: not self.count(*self.at, since=time.perf_counter() - QUIET_S), "an end of the writes", timeout_s=300
        )

    def count(self, *kinds: str, since: float = 0.0) -> int:
        """How often these kinds were written."""
        return sum(at >= since for kind in kinds for at in self.at[kind])

    def most_in_a_second(self, kind: str) -> int:
        """The most writes that fell into any one second."""
        times = self.at[kind]
        return max((sum(begin <= at < begin + 1.0 for at in times) for begin in times), default=0)


@asynccontextmanager
async def following(client: KubeClient, written: Sequence[Resource[Any]] = ()) -> AsyncIterator[tuple[Addresses, Writes]]:
    """Watch the Services' IPs, and the writes of some kinds, for the duration of the block."""
    addresses = Addresses(client)
    writes = Writes(written)
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(addresses.follow(), name="watch")]
        for resource in written:
            _, version = await client.list(resource)
            tasks.append(group.create_task(writes.follow(client, resource, version), name=resource.plural))
        yield addresses, writes
        for task in tasks:
            task.cancel()
