"""Measures how long ARP goes unanswered when the owning speaker gets SIGKILL while its node keeps running.

The node keeps forwarding, so only clients without an ARP entry are affected. The run ends when the restarted speaker has taken
the IP back.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator

import msgspec

from lab.harness import events
from lab.harness.stage import Stage
from lab.observation.timeline import TimelineEvent
from lab.scenarios.planned_moves import AFTER_S, ARP_INTERVAL_S, WatchedService, analyze, recording


class SpeakerDeath(msgspec.Struct, frozen=True, kw_only=True):
    """One run. `silent_s` is the time from the first unanswered ARP request to the next answered one."""

    run: int
    address: str
    owner_before: str
    silent_s: float
    requests: int
    failed: tuple[str, ...]
    cut: int
    killed: float
    ended: float

    @property
    def seconds(self) -> float:
        """How long ARP went unanswered."""
        return self.silent_s

    @property
    def span(self) -> tuple[float, float]:
        """From the kill to the last request."""
        return (self.killed, self.ended)

    def seen(self) -> list[TimelineEvent]:
        """Return the kill as an event of the timeline."""
        return [TimelineEvent(at=self.killed, where=self.owner_before, kind="fault", what="speaker killed with SIGKILL")]

    def __str__(self) -> str:
        failed = "".join(f"\n  {one}" for one in self.failed)
        return (
            f"run {self.run}: {self.address} of {self.owner_before} got no ARP reply for {1000 * self.silent_s:.0f} ms;"
            f" {self.requests} requests with a warm cache, {len(self.failed)} failed, {self.cut} cut{failed}"
        )


async def run(stage: Stage, runs: int) -> AsyncIterator[SpeakerDeath]:
    """Kill the owner's speaker several times."""
    name = "speaker-death"
    async with stage.service(name) as address:
        for index in range(1, runs + 1):
            yield await _once(WatchedService(stage, name, address), index)


async def _once(watched: WatchedService, index: int) -> SpeakerDeath:
    stage = watched.stage
    owner = await stage.settled_owner(watched.key)
    async with recording(watched, f"speaker-death-{index}", owner) as seen:
        killed = await asyncio.to_thread(events.kill_speaker, stage, owner)
        await stage.settled_owner(watched.key)
        await stage.client.first_good(after=time.monotonic() + AFTER_S)
    analysis = analyze(watched, seen, owner)
    silent = analysis.unanswered
    return SpeakerDeath(
        run=index,
        address=watched.address,
        owner_before=owner,
        silent_s=round(silent[-1].at - silent[0].at + ARP_INTERVAL_S, 4) if silent else 0.0,
        requests=analysis.requests,
        failed=analysis.failed,
        cut=analysis.cut,
        killed=killed,
        ended=seen.ended,
    )
