"""Measures the speakers' CPU, memory and API writes while 1,000 Services are created, and when idle afterwards.

CPU and memory come from /proc. Writes are counted by watching ServiceL2Status objects and the speakers' Events.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from typing import Final

import msgspec

from lab.cluster.handle import SYSTEM
from lab.harness.stage import NAMESPACE, Stage
from lab.observation import process_stats
from lab.observation.timeline import TimelineEvent
from lab.waiting import until
from metallb_py.kube.errors import KubeError
from metallb_py.kube.objects import RawObject
from metallb_py.kube.resources import EVENTS, IP_ADDRESS_POOLS, L2_ADVERTISEMENTS, SERVICE_L2_STATUSES

SERVICES: Final = 1000
NAMES: Final = tuple(f"many-{number}" for number in range(SERVICES))
POOL: Final = "many"
ADDRESSES: Final = "198.18.64.1-198.18.71.254"
CONCURRENCY: Final = 16
APPEAR_S: Final = 300.0
ANNOUNCED_S: Final = 6.0
"""After this time the last rounds of announcements are over."""
IDLE_S: Final = 20.0


class ManyServices(msgspec.Struct, frozen=True, kw_only=True):
    """One run.

    `cpu_s` is the sum of all speakers, from the first Service to the last announcement; the rest is the highest of any speaker.
    """

    run: int
    services: int
    took_s: float
    cpu_s: float
    writes: int
    idle_cpu: float
    idle_writes: int
    rss_mib: float
    began: float
    ended: float

    @property
    def seconds(self) -> float:
        """The speakers' CPU time."""
        return self.cpu_s

    @property
    def span(self) -> tuple[float, float]:
        """From the first Service to the last sample."""
        return (self.began, self.ended)

    def seen(self) -> list[TimelineEvent]:
        """When the last Service was announced."""
        return [TimelineEvent(at=self.began + self.took_s, where="client", kind="client", what="all Services are announced")]

    def __str__(self) -> str:
        return (
            f"run {self.run}: {self.services} Services announced in {self.took_s:.1f} s, {self.cpu_s:.1f} s of CPU in all "
            f"speakers, {self.writes / self.services:.2f} writes each; "
            f"then {100 * self.idle_cpu:.2f} % of a core, {self.idle_writes} writes, {self.rss_mib:.0f} MiB"
        )


@dataclass(slots=True)
class _Writes:
    """The speakers' writes so far. `announced` are the Services with a status object."""

    count: int = 0
    announced: set[str] = field(default_factory=set)

    def note(self, written: RawObject) -> None:
        """Count a version of an object."""
        document = written.document
        if document.get("kind") == "ServiceL2Status":
            self.count += 1
            status = document.get("status") or {}
            if status.get("node"):
                self.announced.add(status["serviceName"])
        elif document.get("reportingComponent") == "metallb-speaker":
            self.count += 1


async def run(stage: Stage, runs: int) -> AsyncIterator[ManyServices]:
    """Create and delete the Services, several times."""
    try:
        await add_pool(stage)
        for index in range(1, runs + 1):
            yield await appear(stage, index)
            await for_each(NAMES, stage.delete_service)
    finally:
        await for_each(NAMES, stage.delete_service)
        for resource in (L2_ADVERTISEMENTS, IP_ADDRESS_POOLS):
            with contextlib.suppress(KubeError):
                await stage.kube.delete(resource, POOL, namespace=SYSTEM)


async def appear(stage: Stage, index: int = 1) -> ManyServices:
    """Create the Services and measure. Their pool must exist; they are not deleted."""
    writes = _Writes()
    async with stage.watching(SERVICE_L2_STATUSES, SYSTEM, writes.note), stage.watching(EVENTS, NAMESPACE, writes.note):
        return await _once(stage, index, writes)


async def _once(stage: Stage, index: int, writes: _Writes) -> ManyServices:
    speakers = list(stage.speakers().values())
    before, began = _cpu_s(speakers), time.monotonic()
    await for_each(
        NAMES,
        lambda name: stage.create_service(name, {"metallb.io/address-pool": POOL}, allocateLoadBalancerNodePorts=False),
    )
    await until(lambda: len(writes.announced) >= SERVICES, f"{SERVICES} Services announced", timeout_s=APPEAR_S)
    took = time.monotonic() - began
    await asyncio.sleep(ANNOUNCED_S)
    after, written, at = _cpu_s(speakers), writes.count, time.monotonic()
    await asyncio.sleep(IDLE_S)
    idle, ended = _cpu_s(speakers), time.monotonic()
    return ManyServices(
        run=index,
        services=SERVICES,
        took_s=round(took, 2),
        cpu_s=round(sum(after) - sum(before), 2),
        writes=written,
        idle_cpu=round(max(b - a for a, b in zip(after, idle, strict=True)) / (ended - at), 5),
        idle_writes=writes.count - written,
        rss_mib=round(max(map(process_stats.rss_mib, speakers)), 1),
        began=began,
        ended=ended,
    )


def _cpu_s(processes: list[int]) -> list[float]:
    return [process_stats.cpu_s(pid) for pid in processes]


async def for_each[T](some: Iterable[T], act: Callable[[T], Awaitable[object]]) -> None:
    """Call `act` for each item, CONCURRENCY at a time."""
    todo = iter(some)

    async def work() -> None:
        for one in todo:
            await act(one)

    async with asyncio.TaskGroup() as group:
        for _ in range(CONCURRENCY):
            group.create_task(work(), name="services")


async def add_pool(stage: Stage, addresses: str = ADDRESSES) -> None:
    """Create the Services' pool, and its L2Advertisement."""
    await stage.add_layer2_pool(POOL, addresses=[addresses], autoAssign=False)
