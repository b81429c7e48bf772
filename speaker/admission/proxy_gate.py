"""Keeps a `Local` IP from coming to this node before its kube-proxy serves the Pod, as long as another node serves.

A speaker sees a new endpoint before kube-proxy has programmed it. kube-proxy then answers 200 on the Service's healthCheckNodePort.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from itertools import islice
from typing import Final

from msgspec.structs import replace

from config.model import IPAddress, ServiceKey
from speaker.decide.plan import Decision
from speaker.decide.reason import Reason
from speaker.decide.world import Service, World
from speaker.health import proxy_client
from speaker.health.kube_proxy import Result
from speaker.layer2.handover import MAX_WAIT_S

AT_ONCE: Final = 64
POLLS_PER_SECOND: Final = 20


class ProxyGate:
    """Keep run() running. `own_ips` returns the Node's addresses; `has_proxy`, whether a closed port means that it is behind."""

    def __init__(
        self, world: World, own_ips: Callable[[], Sequence[IPAddress]], has_proxy: Callable[[], bool], dirty: asyncio.Event
    ) -> None:
        self._world = world
        self._own_ips = own_ips
        self._has_proxy = has_proxy
        self._dirty = dirty
        self._now = asyncio.get_running_loop().time
        self._ready: set[ServiceKey] = set()
        self._released: set[ServiceKey] = set()
        self._waiting: dict[ServiceKey, tuple[int, float]] = {}
        self._wake = asyncio.Event()

    def sync(self, world: World) -> frozenset[ServiceKey]:
        """Return the Services for which kube-proxy has become ready."""
        self._world, released, self._released = world, frozenset(self._released), set()
        return released

    def filter_decision(self, key: ServiceKey, before: Decision | None, decision: Decision | None) -> Decision | None:
        """Return the decision, without a new announcement that should wait."""
        me, service = self._world.me, self._world.services.get(key)
        if service is None or me not in service.ready_nodes:
            self._ready.discard(key)
            self._waiting.pop(key, None)
            return decision
        if decision is None or decision.announce is None or (before is not None and before.announce is not None):
            return decision
        previous = None if before is None else before.winner
        served = previous is not None and len(decision.ranking) > 1 and previous in decision.ranking
        if not served or self.is_ready(service):
            return decision
        detail = f"kube-proxy on {me} reports no endpoint on port {service.health_port} yet"
        return replace(decision, announce=None, reason=Reason.WAITING_FOR_KUBE_PROXY, detail=detail)

    def is_ready(self, service: Service) -> bool:
        """Return whether kube-proxy is known to serve a Service here; if not, find out. The wait ends before a handover does."""
        if not service.health_port or service.key in self._ready:
            return True
        self._waiting.setdefault(
            service.key, (service.health_port, self._now() + MAX_WAIT_S - 1.5 * proxy_client.HEALTHZ_TIMEOUT_S)
        )
        self._wake.set()
        return False

    async def run(self) -> None:
        """Ask kube-proxy until cancelled."""
        while await self._wake.wait():
            asked = dict(islice(self._waiting.items(), AT_ONCE))
            answers = await asyncio.gather(*(self._serves(port) for port, _ in asked.values()))
            for key in asked.keys() & self._waiting.keys():  # The others get their turn.
                self._waiting[key] = self._waiting.pop(key)
            served = {key for key, answer in zip(asked, answers, strict=True) if answer}
            ready = {key for key, (_, until) in self._waiting.items() if key in served or self._now() >= until}
            self._waiting = {key: one for key, one in self._waiting.items() if key not in ready}
            if not self._waiting:
                self._wake.clear()
            if ready:
                self._ready |= ready
                self._released |= ready
                self._dirty.set()
            await asyncio.sleep(0 if ready else 1 / POLLS_PER_SECOND)

    async def _serves(self, port: int) -> bool:
        if not (ips := self._own_ips()):
            return True
        response = await proxy_client.get(str(ips[0]), port)
        return response[9:12] == b"200" if isinstance(response, bytes) else not self._has_proxy() or response is Result.FILTERED
