"""Measures the time from a Service's creation to its first HTTP response.

The web servers are already running, and the client has no ARP entry for the IP. The phases are allocation, status update,
announcement, and then the nodes' rules and the client's connection. Times are CLOCK_MONOTONIC.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator

import msgspec

from lab.harness.stage import NAMESPACE, Stage
from lab.observation.timeline import TimelineEvent
from metallb_py.kube.objects import Service
from metallb_py.kube.resources import SERVICES

LIMIT_S = 60.0
REQUEST_INTERVAL_S = 0.002
PAUSE_S = 2.2
"""The pause between two runs. They get the same IP, and kube-proxy's rules for it, which change once a second, must be gone."""


class FirstService(msgspec.Struct, frozen=True, kw_only=True):
    """One run. `phases_s` are the seconds since the creation at the end of each phase."""

    run: int
    address: str
    created: float
    assigned: float
    first_good: float
    assigned_s: float
    first_good_s: float
    phases_s: dict[str, float] = {}

    @property
    def seconds(self) -> float:
        """The whole wait."""
        return self.first_good_s

    @property
    def span(self) -> tuple[float, float]:
        """From the request to the answer."""
        return (self.created, self.first_good)

    def seen(self) -> list[TimelineEvent]:
        """Return the steps that the user sees."""
        return [
            TimelineEvent(at=self.created, where="client", kind="client", what="the Service is created"),
            TimelineEvent(at=self.assigned, where="client", kind="client", what=f"a watcher sees {self.address} in its status"),
            TimelineEvent(at=self.first_good, where="client", kind="client", what="first response"),
        ]

    def __str__(self) -> str:
        return (
            f"run {self.run}: {self.address} in the status after {self.assigned_s * 1000:.0f} ms, "
            f"first response after {self.first_good_s * 1000:.0f} ms"
        )


class _AssignedIPs:
    """The addresses in the status of Services, with the time when the watch first showed each.

    One watch serves all runs: a new one would have its TLS handshake while the clock runs.
    """

    def __init__(self) -> None:
        self._addresses: dict[str, tuple[str, float]] = {}
        self._changed = asyncio.Event()

    def note(self, service: Service) -> None:
        """Take a new version of a Service."""
        if ingress := service.status.load_balancer.ingress:
            self._addresses.setdefault(service.metadata.name, (ingress[0].ip, time.monotonic()))
            self._changed.set()

    async def address_of(self, name: str) -> tuple[str, float]:
        """Wait for the address of a Service."""
        while name not in self._addresses:
            self._changed.clear()
            await self._changed.wait()
        return self._addresses[name]


async def run(stage: Stage, runs: int, *, logs: bool = True) -> AsyncIterator[FirstService]:
    """Create and delete a Service `runs` times. With `logs=False` it reads no daemon logs, so it can also measure MetalLB."""
    seen = _AssignedIPs()
    async with stage.watching(SERVICES, NAMESPACE, seen.note):
        for index in range(1, runs + 1):
            name = f"first-service-{index}"
            await stage.delete_service(name)
            try:
                yield await _once(stage, seen, index, name, logs=logs)
            finally:
                await stage.delete_service(name)
                stage.client.stop()
                await asyncio.sleep(PAUSE_S)


async def _once(stage: Stage, seen: _AssignedIPs, index: int, name: str, *, logs: bool) -> FirstService:
    stage.client.clear()
    created = time.monotonic()
    await stage.create_service(name)
    async with asyncio.timeout(LIMIT_S):
        address, assigned = await seen.address_of(name)
    stage.client.start(address, good=1, every_s=REQUEST_INTERVAL_S)
    good = await stage.client.first_good(after=created, limit_s=LIMIT_S)
    stage.execute("client", "ip", "neigh", "del", address, "dev", "eth0")
    phases = {"in the status": assigned, "answered": good.end}
    if logs:
        phases |= {
            "decided": await stage.until_logged("controller", "address_assigned", after=created),
            "announced": await stage.until_logged("speaker", "first_garp_sent", after=created),
        }
    return FirstService(
        run=index,
        address=address,
        created=created,
        assigned=assigned,
        first_good=good.end,
        assigned_s=round(assigned - created, 4),
        first_good_s=round(good.end - created, 4),
        phases_s={name: round(at - created, 4) for name, at in sorted(phases.items(), key=lambda phase: phase[1])},
    )
