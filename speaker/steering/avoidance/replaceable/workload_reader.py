"""Reads one Pod of each workload from the API server, so that workloads.py knows which workloads are stateless.

It uses fast failover's RBAC permission. Every speaker needs every workload, so all share one rate limit: with 100 nodes, each
reads a Pod every 2 s. That keeps up with a running cluster, but not with the *backlog* of a speaker that has just started. For
that, workload_exchange.py fetches what other speakers have read, and lets one of them, the leader, read faster.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Collection
from typing import Final

from config.model import ServiceKey
from metallb_py.kernel.timer import wait_until
from metallb_py.kube import resources
from metallb_py.kube.client import KubeClient
from metallb_py.kube.decode import decode_object
from metallb_py.kube.errors import Forbidden, Invalid, KubeError, Malformed, NotFound
from metallb_py.kube.objects import Pod
from metallb_py.kube.transport import Request
from speaker.inputs.observe import Observer
from speaker.steering.avoidance.replaceable.workload_exchange import ROUND_S, WorkloadExchange
from speaker.steering.avoidance.replaceable.workloads import Unread, Workloads

REQUESTS_PER_SECOND: Final = 50
"""The rate limit for reading Pods, of all speakers together."""
LEADER_REQUESTS_PER_SECOND: Final = 200
"""The rate limit of the leader, which reads a backlog for all speakers. Like them, it has only one request in flight."""
RETRY_S: Final = 5.0
"""The pause after a read has failed."""
FORBIDDEN_RETRY_S: Final = 30.0
"""The pause after the API server has forbidden a read. Fast failover reports the missing permission."""


class WorkloadReader:
    """Reads one Pod of each workload from the API server, at a limited rate.

    Keep run() running. `on_read` is called with each Service that has got a sample, from the API server or the `exchange`.
    """

    def __init__(
        self,
        client: KubeClient,
        observer: Observer,
        workloads: Workloads,
        on_read: Callable[[ServiceKey], None],
        exchange: WorkloadExchange | None = None,
    ) -> None:
        self._client = client
        self._observer = observer
        self._workloads = workloads
        self._on_read = on_read
        self._exchange = exchange
        self._now = asyncio.get_running_loop().time
        self._wake = asyncio.Event()
        self._last_request_at = -math.inf
        self._retry_at = -math.inf

    def services_changed(self, services: Collection[ServiceKey]) -> None:
        """Look for new workloads in these Services."""
        if services:
            self._workloads.changed(services)
            self._wake.set()

    def samples_adopted(self, services: Collection[ServiceKey]) -> None:
        """Record that another speaker has supplied the samples of these Services."""
        for service in services:
            self._on_read(service)
        self._wake.set()

    async def run(self) -> None:
        """Read each Pod that the workload cache asks for, until cancelled."""
        while True:
            await self._wake.wait()
            with self._observer.failures.isolate("traffic steering", "reading Pods"):
                await self._work_off_backlog()

    async def _work_off_backlog(self) -> None:
        """Read Pods until no workload is unread. Ask other speakers too, but only if that takes longer than a round."""
        next_round_at = self._now() + ROUND_S
        if self._exchange is not None:
            self._exchange.reset()
        while unread := await self._next_unread():
            if self._now() >= next_round_at:
                next_round_at = self._now() + ROUND_S
                if self._exchange is not None:
                    self._exchange.ask()
            next_request_at = max(self._last_request_at + self._interval_s(), self._retry_at)
            if self._now() >= next_request_at:
                await self._read_and_record(unread)
            else:
                await wait_until(self._wake, min(next_request_at, next_round_at))

    async def _next_unread(self) -> Unread | None:
        """Return the next Pod to read, after checking the changed Services for new workloads."""
        self._wake.clear()
        while not self._workloads.catch_up(self._observer.world):  # noqa: ASYNC110 - ARP gets a turn between batches
            await asyncio.sleep(0)
        return self._workloads.next_unread(self._observer.world)

    def _interval_s(self) -> float:
        """Return the shortest time from one request to the next.

        With 100 nodes, that is 100 / 50 = 2 s, and for the leader 1 / 200 = 5 ms. `leader_share` is 0 on other speakers,
        and 1 on the leader. In a network partition each side has a leader, with its side's fraction of the speakers.
        """
        shared_interval_s = len(self._observer.world.cluster.nodes) / REQUESTS_PER_SECOND
        if self._exchange is None or not self._exchange.leader_share:
            return shared_interval_s
        leader_interval_s = 1 / (LEADER_REQUESTS_PER_SECOND * self._exchange.leader_share)
        return min(shared_interval_s, leader_interval_s)

    async def _read_and_record(self, unread: Unread) -> None:
        self._last_request_at = self._now()
        try:
            pod = await self._read(unread)
        except Forbidden:
            # This pauses the exchange too: the other speakers have the same permissions, and so no samples.
            await asyncio.sleep(FORBIDDEN_RETRY_S)
        except KubeError:
            self._retry_at = self._now() + RETRY_S
        else:
            self._workloads.record(unread, pod)
            self._on_read(unread.service)

    async def _read(self, unread: Unread) -> Pod | None:
        """Fetch a Pod; return None if it is gone or cannot be decoded.

        The fields that matter never change, so the API server may answer from its cache (resourceVersion=0).
        Fast failover's permission is for pods/status, which returns the whole Pod.
        """
        namespace, _, _ = unread.service.partition("/")
        path = resources.PODS.path(namespace=namespace, name=unread.pod, subresource="status")
        try:
            body = await self._client.call(Request("GET", path, [("resourceVersion", "0")]))
            return decode_object(resources.PODS, body)
        except NotFound, Invalid, Malformed:  # A hand-written EndpointSlice may have any text as a Pod's name.
            return None
