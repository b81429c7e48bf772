"""Finds out which nodes advertise a Service by BGP, from its ServiceBGPStatus objects.

A node can hear another one's gratuitous ARP, but not its BGP updates. All speakers write these objects, whatever their release.
There is one for each node and Service, which is too many to watch, so they are read only while a route is handed over.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from typing import Final

from config.kinds.service_l2_status import LABEL_SERVICE_NAME
from config.model import IPAddress, NodeName, PeerName, ServiceKey
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import KubeError
from speaker.bgp.advertising.successors import Advertisers
from speaker.decide.world import Service
from speaker.inputs.cache_transform import SERVICE_BGP_STATUSES
from speaker.inputs.stores import service_of_status

SERVICES_PER_REQUEST: Final = 50
PAUSE_S: Final = 0.1
PAUSE_AFTER_ERROR_S: Final = 1.0
_FROM_WATCH_CACHE: Final = "0"
"""The resourceVersion that lets the API server answer a list from its watch cache, without reading every object from etcd."""


class AdvertiserLookup:
    """Reads ServiceBGPStatus objects on demand, to find the nodes that advertise a Service.

    Keep run() running. It makes one request at a time, and calls `on_answer` with an IP of each Service in it.
    """

    def __init__(self, client: KubeClient, namespace: str, on_answer: Callable[[IPAddress], None]) -> None:
        self._client = client
        self._namespace = namespace
        self._on_answer = on_answer
        self._asked: dict[ServiceKey, IPAddress] = {}
        self._answers: dict[ServiceKey, Advertisers] = {}
        self._wake = asyncio.Event()

    def ask(self, service: Service) -> None:
        """Queue one lookup of the nodes that advertise a Service."""
        self._asked[service.key] = service.addresses[0]
        self._wake.set()

    def answer(self, key: ServiceKey) -> Advertisers:
        """Return the nodes and peers that advertised a Service at its last lookup; empty if there was none."""
        return self._answers.get(key, ())

    def forget(self, key: ServiceKey) -> None:
        """Drop a Service's queued lookup and its result, which would be stale when its route next moves to another node."""
        self._asked.pop(key, None)
        self._answers.pop(key, None)

    async def run(self) -> None:
        """Process the queued lookups until cancelled."""
        while await self._wake.wait():
            keys = list(islice(self._asked, SERVICES_PER_REQUEST))
            if not keys:
                self._wake.clear()
                continue
            try:
                advertisers = await self._read(keys)
            except KubeError:  # The watches report the fault, and the planned move has a time limit.
                await asyncio.sleep(PAUSE_AFTER_ERROR_S)
                continue
            for key in keys:
                if key in self._asked:
                    self._answers[key] = advertisers.get(key, ())
                    self._on_answer(self._asked.pop(key))
            await asyncio.sleep(PAUSE_S)

    async def _read(self, keys: Iterable[ServiceKey]) -> Mapping[ServiceKey | None, Advertisers]:
        names = ",".join(key.partition("/")[2] for key in keys)
        listing = await self._client.list_all(
            SERVICE_BGP_STATUSES,
            namespace=self._namespace,
            label_selector=f"{LABEL_SERVICE_NAME} in ({names})",
            at_least=_FROM_WATCH_CACHE,
        )
        advertisers: defaultdict[ServiceKey | None, set[tuple[NodeName, PeerName]]] = defaultdict(set)
        for view in listing.items:
            status = view.document.get("status") or {}
            for peer in status.get("peers") or ():
                advertisers[service_of_status(view)].add((status.get("node", ""), peer))
        return advertisers
