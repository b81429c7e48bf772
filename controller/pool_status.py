"""Writes the assigned and available IP counts to each pool's status, for `kubectl get ipaddresspools.metallb.io`.

controller/reconcile.py enqueues the pools whose counters may have changed, and the pool store enqueues those whose status was
edited. metallb_py.kube.worker coalesces changes into at most two writes a second per pool. Allocation never reads these
statuses.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

import msgspec

from config.model import PoolName
from config.text import INT64_MAX
from controller import observe
from controller.decide.ipam.ledger import Ledger
from controller.decide.writes import is_later
from controller.observe import PoolCounters, Stores
from metallb_py.kube.client import KubeClient, PatchKind
from metallb_py.kube.errors import NotFound
from metallb_py.kube.events import DELAY_S
from metallb_py.kube.resources import IP_ADDRESS_POOLS
from metallb_py.kube.status_verb import StatusUpdater
from metallb_py.kube.worker import Worker
from metallb_py.kube.workqueue import QueueLimits
from metallb_py.status.daemon import WriteQueue
from metallb_py.telemetry.log_protocol import Logger

PACE: Final = QueueLimits(concurrent=8, delay_s=DELAY_S, between_s=0.5, first_retry_s=1.0)


def counters(ledger: Ledger, pool: PoolName) -> PoolCounters:
    """Return the desired status of a pool. The API's counters are int64; larger pools show the maximum, as in MetalLB."""
    ipv4 = ledger.usage(pool, 4)
    ipv6 = ledger.usage(pool, 6)
    return PoolCounters(
        assigned_ipv4=ipv4.in_use,
        assigned_ipv6=ipv6.in_use,
        available_ipv4=max(0, min(ipv4.usable, INT64_MAX) - ipv4.in_use),
        available_ipv6=max(0, min(ipv6.usable, INT64_MAX) - ipv6.in_use),
    )


class PoolStatuses:
    """Keeps pool statuses up to date. Run run() in a task; call enqueue() after every reconcile pass."""

    def __init__(
        self, client: KubeClient, stores: Stores, ledger: Callable[[], Ledger], log: Logger, *, namespace: str
    ) -> None:
        self._stores = stores
        self._ledger = ledger
        self._namespace = namespace
        self._written: dict[str, tuple[str, PoolCounters]] = {}
        """The resourceVersion and counters of our last write to each pool, because the watch may lag."""
        self._worker: Worker[str] = Worker(client, self._sync, PACE, log=log, failure_event="pool_status_not_written")
        self.run = self._worker.run
        self._updater = StatusUpdater(client, IP_ADDRESS_POOLS, PatchKind.MERGE)
        stores.pools.follow(observe.pool_status, self._on_pool_changed)

    def _on_pool_changed(self, key: str) -> None:
        _, _, name = key.rpartition("/")
        self._worker.request(name)

    def enqueue(self, touched: Iterable[PoolName]) -> None:
        """Note that the counters of these pools may have changed."""
        for name in sorted(touched):
            self._worker.request(str(name))

    @property
    def failures(self) -> int:
        """How many writes of a status failed."""
        return self._worker.failures

    @property
    def pending(self) -> list[str]:
        """Return the pools whose status is not up to date, for /status."""
        return sorted(self.requests())

    def requests(self) -> WriteQueue:
        """Return the state of these writes, for /status."""
        return {name: progress for name, progress in self._worker.pending().items() if self._needed_update(name) is not None}

    async def _sync(self, name: str) -> None:
        """Write the counters of a pool, if its status differs."""
        if self._stores.pool(self._namespace, PoolName(name)) is None:
            self._written.pop(name, None)
        wanted = self._needed_update(name)
        if wanted is not None:
            with suppress(NotFound):  # Deleted; the watch will report it.
                version = await self._send(name, wanted)
                self._written[name] = (version, wanted)

    def _needed_update(self, name: str) -> PoolCounters | None:
        """Return the counters to write for a pool; None if its status has them, or there is no such pool."""
        ledger = self._ledger()
        pool = PoolName(name)
        stored = self._stores.pool(self._namespace, pool)
        if pool not in ledger.pools or stored is None:
            return None
        wanted = counters(ledger, pool)
        current = observe.pool_status(stored)
        if name in self._written:
            written_version, written_counters = self._written[name]
            if is_later(written_version, stored.metadata.resource_version):
                current = written_counters
        return None if wanted == current else wanted

    async def _send(self, name: str, value: PoolCounters) -> str:
        """Write; return the pool's new version."""
        status = {"status": msgspec.to_builtins(value)}
        return await self._updater.write(name, self._namespace, status, lambda stored: {**stored, **status})
