"""Runs the leader-only tasks, in one task group per leadership term.

Each term starts with a new Reconciler, after the caches show everything that the previous leader wrote. When the term ends,
its tasks are cancelled and their state is discarded. A restore of etcd ends the term too, because that state includes resource
versions. Started by controller/run.py.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping
from types import MappingProxyType
from typing import Any

from prometheus_client import Counter

from controller.node_networks import OptionalWatch
from controller.reconcile import Reconciler
from metallb_py.kube.informer import Reflector
from metallb_py.kube.leader_election import LeaderElector
from metallb_py.telemetry.tasks import supervise

Cache = Reflector[Any] | OptionalWatch[Any]
"""An informer that can be brought up to date by a consistent LIST."""


class LeaderTasks:
    """Run run() in a task. `reconciler` belongs to the current term; between terms it is the next one's, still empty."""

    def __init__(
        self, leadership: LeaderElector, new_term: Callable[[Mapping[str, int]], Reconciler], restarts: Counter
    ) -> None:
        self.leadership = leadership
        self.reconciler = new_term(MappingProxyType({}))
        self._new_term = new_term
        """Creates a Reconciler from the failure counts so far, so that the metrics stay monotonic."""
        self._restarts = restarts
        self._term: asyncio.Timeout | None = None
        self._restored_at = 0.0

    def restored(self) -> None:
        """End the term because etcd was restored; the next one begins at once if the Lease is still held."""
        self._restored_at = asyncio.get_running_loop().time()
        if self._term is not None and not self._term.expired():
            self._term.reschedule(0.0)

    async def run(self, *caches: Cache) -> None:
        """Serve one term after the other until cancelled.

        A watch may lag behind what the last leader saw and wrote, and a stale pool, Namespace or Gateway would take an IP away.
        So `caches` are listed again before each term, unless their first list started while leading.
        """
        while True:
            await self.leadership.until_leading()
            try:
                async with asyncio.timeout(None) as self._term:
                    await self._serve_term(caches)
            except TimeoutError:
                pass
            finally:
                self._term = None
            self.reconciler = self._new_term(self.reconciler.gauges().failures)

    async def _serve_term(self, caches: Iterable[Cache]) -> None:
        for cache in caches:
            await cache.listed_since(max(self.leadership.since, self._restored_at))
        async with asyncio.TaskGroup() as term:
            tasks = [supervise(term, name, run, restarts=self._restarts) for name, run in self.reconciler.tasks()]
            await self.leadership.until_lost()
            for task in tasks:
                task.cancel()
