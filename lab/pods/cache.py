"""The supervisor's informer cache: one Store per kind, filled by reflectors, with change notifications."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any, Final

from kube import resources
from kube.client import KubeClient
from kube.informer import Reflector
from kube.objects import EndpointSlice
from kube.store import Store, full_fingerprint
from lab.pods import kinds
from telemetry.log import get_logger

log: Final = get_logger(__name__)
OTHER_PROXY_LABEL: Final = "service.kubernetes.io/service-proxy-name"
"""Like kube-proxy, the lab ignores Services and EndpointSlices with this label."""
PROXIED_SELECTOR: Final = f"!{OTHER_PROXY_LABEL}"


class Cache:
    """The objects of the API server that the lab reads. run() keeps them up to date."""

    def __init__(self, client: KubeClient) -> None:
        self.services: Store[kinds.ProxiedService] = Store()
        self.slices: Store[EndpointSlice] = Store()
        self.pods: Store[kinds.Pod] = Store()
        self.nodes: Store[kinds.Node] = Store()
        self.deployments: Store[kinds.Deployment] = Store()
        self.replica_sets: Store[kinds.ReplicaSet] = Store()
        self.daemon_sets: Store[kinds.DaemonSet] = Store()
        self.leases: Store[kinds.Lease] = Store()
        self._changed = asyncio.Event()
        self._listeners: list[asyncio.Event] = []
        followed: list[tuple[resources.Resource[Any], Store[Any], dict[str, Any]]] = [
            (kinds.SERVICES, self.services, {"label_selector": PROXIED_SELECTOR}),
            (resources.ENDPOINT_SLICES, self.slices, {"label_selector": PROXIED_SELECTOR}),
            (kinds.PODS, self.pods, {}),
            (kinds.NODES, self.nodes, {}),
            (kinds.DEPLOYMENTS, self.deployments, {}),
            (kinds.REPLICA_SETS, self.replica_sets, {}),
            (kinds.DAEMON_SETS, self.daemon_sets, {}),
            (kinds.LEASES, self.leases, {"namespace": "kube-node-lease"}),
        ]
        self._reflectors = [
            Reflector(client, resource, store, dirty=self._changed, fingerprint=full_fingerprint, log=log, **scope)
            for resource, store, scope in followed
        ]

    def _stores(self) -> Iterator[Store[Any]]:
        yield from (self.services, self.slices, self.pods, self.nodes, self.leases)
        yield from (self.deployments, self.replica_sets, self.daemon_sets)

    @property
    def synced(self) -> bool:
        """Whether every kind has been listed."""
        return all(store.synced for store in self._stores())

    def listen(self) -> asyncio.Event:
        """Return an event that is set whenever something changed; the listener clears it."""
        event = asyncio.Event()
        event.set()
        self._listeners.append(event)
        return event

    def wake(self) -> None:
        """Wake all listeners, because something outside the API changed."""
        self._changed.set()

    async def run(self) -> None:
        """List and watch until cancelled."""
        async with asyncio.TaskGroup() as group:
            for reflector in self._reflectors:
                group.create_task(reflector.run(), name="reflector")
            while True:
                await self._changed.wait()
                self._changed.clear()
                for listener in self._listeners:
                    listener.set()
