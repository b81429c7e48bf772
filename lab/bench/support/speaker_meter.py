"""Measures the speakers of a LargeSite side by side, while they see the same events."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable

from lab.bench.support.large_site import LargeSite, Speaker
from lab.observation.process_stats import anonymous_mib, status_mib


class Meter:
    """Keeps a column of results for each product. `speakers` are those that it has started and not dropped."""

    def __init__(self, lab: LargeSite) -> None:
        self.columns: dict[str, dict[str, object]] = {}
        self.speakers: dict[str, Speaker] = {}
        self._lab = lab
        self._idle: dict[str, float] = {}

    async def start(self, product: str, speaker: Speaker) -> None:
        """Start a speaker, and record what that costs until it is quiet."""
        self.speakers[product], before = speaker, self._lab.ports()[speaker.host][0]
        speaker.start()
        await speaker.until_ready()
        await asyncio.sleep(4)
        await self._until_quiet()
        self.columns[product] = {
            "start: CPU, s": speaker.cpu_s(),
            "start: from the API server, MiB": (self._lab.ports()[speaker.host][0] - before) / 2**20,
            "start: peak RSS, MiB": status_mib(speaker.pid, "VmHWM"),
        }

    async def idle(self, seconds: float) -> None:
        """Record the idle rate."""
        before = self._cpu_s()
        await asyncio.sleep(seconds)
        for product, now in self._cpu_s().items():
            self._idle[product] = (now - before[product]) / seconds
            self.columns[product]["idle: millicores"] = 1000 * self._idle[product]

    async def events(self, what: str, event: Callable[[], Awaitable[None]], count: int = 1, also: str = "") -> None:
        """Record the CPU time per event. `also` adds a row: "log" the bytes logged, "download" those from the API server."""
        cpu, ports, began = self._cpu_s(), self._lab.ports(), time.monotonic()
        logs = {product: one.log.stat().st_size for product, one in self.speakers.items()}
        for _ in range(count):
            await event()
        await self._until_quiet()
        for product, one in self.speakers.items():
            column, idle_s = self.columns[product], self._idle[product] * (time.monotonic() - began)
            column[f"{what}: CPU, ms"] = 1000 * (one.cpu_s() - cpu[product] - idle_s) / count
            if also == "log":
                column[f"{what}: log, KiB"] = (one.log.stat().st_size - logs[product]) / count / 1024
            elif also == "download":
                column[f"{what}: from the API server, MiB"] = (self._lab.ports()[one.host][0] - ports[one.host][0]) / 2**20

    def drop(self, product: str) -> None:
        """Stop a speaker, and measure it no more."""
        self.speakers.pop(product).kill()

    def end(self) -> None:
        """Record the memory, and stop the speakers."""
        for product, speaker in self.speakers.items():
            self.columns[product] |= {
                "end: peak RSS, MiB": status_mib(speaker.pid, "VmHWM"),
                "end: anonymous RSS, MiB": anonymous_mib(speaker.pid),
            }
            speaker.kill()

    def _cpu_s(self) -> dict[str, float]:
        return {product: speaker.cpu_s() for product, speaker in self.speakers.items()}

    async def _until_quiet(self) -> None:
        async with asyncio.timeout(600):
            while True:
                before = self._cpu_s()
                await asyncio.sleep(1)
                if all(now - before[product] < 0.05 for product, now in self._cpu_s().items()):
                    return
