"""Fetches one Pod of each workload to learn whether it is stateless, using fast failover's RBAC permission."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from typing import Final

from config.model import ServiceKey
from metallb_py.kube import resources
from metallb_py.kube.client import KubeClient
from metallb_py.kube.decode import decode_object
from metallb_py.kube.errors import Forbidden, Invalid, KubeError, Malformed, NotFound
from metallb_py.kube.objects import Pod
from metallb_py.kube.transport import Request
from speaker.inputs.observe import Observer
from speaker.steering.avoidance.workloads import Unread, Workloads

REQUESTS_PER_SECOND: Final = 50
"""The rate limit for reading Pods, of all speakers together."""
RETRY_S: Final = 5.0
FORBIDDEN_RETRY_S: Final = 30.0
"""The pause after the API server has forbidden a read. Fast failover reports the missing permission."""


class WorkloadReader:
    """Reads one Pod of each workload from the API server, at a limited rate.

    Keep run() running. `on_read` gets the Service of each Pod that was read.
    """

    def __init__(
        self, client: KubeClient, observer: Observer, workloads: Workloads, on_read: Callable[[ServiceKey], None]
    ) -> None:
        self._client = client
        self._observer = observer
        self._workloads = workloads
        self._on_read = on_read
        self._wake = asyncio.Event()
        observer.listeners.append(self._changed)

    def _changed(self, services: Collection[ServiceKey]) -> None:
        if services:
            self._workloads.changed(services)
            self._wake.set()

    async def run(self) -> None:
        """Read each Pod that the workload cache asks for, until cancelled."""
        while True:
            await self._wake.wait()
            self._wake.clear()
            with self._observer.failures.isolate("traffic steering", "reading Pods"):
                while unread := self._workloads.next_unread(self._observer.world):
                    pause_s = await self._record(unread)
                    await asyncio.sleep(pause_s)

    async def _record(self, unread: Unread) -> float:
        """Read a Pod, record the result, and return the pause before the next request."""
        try:
            pod = await self._read(unread)
        except Forbidden:
            return FORBIDDEN_RETRY_S
        except KubeError:
            return RETRY_S
        self._workloads.record(unread, pod)
        self._on_read(unread.service)
        return len(self._observer.world.cluster.nodes) / REQUESTS_PER_SECOND

    async def _read(self, unread: Unread) -> Pod | None:
        """Fetch a Pod; return None if it is gone or cannot be decoded.

        What is read of a Pod never changes, so the API server may answer from its cache.
        """
        namespace, _, _ = unread.service.partition("/")
        path = resources.PODS.path(namespace=namespace, name=unread.pod, subresource="status")
        try:
            body = await self._client.call(Request("GET", path, [("resourceVersion", "0")]))
            return decode_object(resources.PODS, body)
        except (NotFound, Invalid, Malformed):  # A hand-written EndpointSlice may have any text as a Pod's name.
            return None
