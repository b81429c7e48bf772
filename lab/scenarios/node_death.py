"""Measures the outage when the node that announces a Service's IP loses power.

The client sends 100 requests per second. The result has the outage as lab.harness.traffic defines it, the owners before and
after (from the client's neighbour table), and the times of the failover's steps (CLOCK_MONOTONIC).
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack

import msgspec

from lab.faults.model import Kill
from lab.harness.stage import NAMESPACE, Stage
from lab.harness.traffic import Outage, longest_gap
from lab.observation.timeline import TimelineEvent
from lab.paths import LabError

GOOD_BEFORE = 50
GOOD_AFTER = 100


class NodeDeath(msgspec.Struct, frozen=True, kw_only=True):
    """One run. Times of events that were not seen are null."""

    run: int
    service: str
    address: str
    outage_s: float
    owner_before: str
    owner_after: str
    cable_pulled: float
    last_good: float
    suspected: float | None
    declared_dead: float | None
    takeover: float | None
    first_garp: float | None
    neighbour_updated: float | None
    first_good: float

    @property
    def seconds(self) -> float:
        """The outage."""
        return self.outage_s

    @property
    def span(self) -> tuple[float, float]:
        """From the fault to the first successful request."""
        return (self.cable_pulled, self.first_good)

    def seen(self) -> list[TimelineEvent]:
        """Return the client's observations and the time of the fault."""
        found = [
            (self.last_good, "client", "client", "last successful request before the outage"),
            (self.cable_pulled, "fault", self.owner_before, "powered off (link down, processes killed)"),
            (self.first_garp, "frame", self.owner_after, "first gratuitous ARP reaches the client"),
            (self.neighbour_updated, "client", "client", f"ARP cache points to {self.owner_after}"),
            (self.first_good, "client", "client", "first successful request after the outage"),
        ]
        return [TimelineEvent(at=at, kind=kind, where=where, what=what) for at, kind, where, what in found if at is not None]

    def timeline(self) -> list[tuple[float, str]]:
        """Return the main events in order, as (seconds since the fault, description)."""
        decided = [
            (self.suspected, f"{self.owner_before} suspected"),
            (self.declared_dead, f"{self.owner_before} declared dead"),
            (self.takeover, f"{self.owner_after} takes over {self.address}"),
        ]
        found = [*decided, *((event.at, f"{event.where}: {event.what}") for event in self.seen())]
        return sorted((at - self.cable_pulled, text) for at, text in found if at is not None)

    def __str__(self) -> str:
        return (
            f"run {self.run}: {self.address} moved from {self.owner_before} to {self.owner_after}, "
            f"outage {self.outage_s * 1000:.0f} ms"
        )


async def run(stage: Stage, runs: int) -> AsyncIterator[NodeDeath]:
    """Power off the owner of an IP, with a different Service in each run."""
    names = [f"node-death-{index}" for index in range(1, runs + 1)]
    async with AsyncExitStack() as services:
        addresses = {name: await services.enter_async_context(stage.service(name)) for name in names}
        for index, name in enumerate(names, start=1):
            await stage.until_proxied(name)
            try:
                result = await kill_owner(stage, index, f"{NAMESPACE}/{name}", addresses[name])
            finally:
                stage.heal()
            await stage.settled_owner(f"{NAMESPACE}/{name}")
            yield result


async def kill_owner(stage: Stage, index: int, service: str, address: str) -> NodeDeath:
    """Power off the owner of an IP under load and measure the outage. The node stays off.

    First the speakers must agree on the owner and the client must have its MAC address: a client that sent ARP during a
    planned move may keep the old owner until the next announcement.
    """
    before = await stage.settled_owner(service)
    pulled, gap = await outage(stage, address, before)
    client = stage.client
    mac = client.mac_of(address)
    after = stage.owner_by_mac(mac)
    if after is None or after == before:
        raise LabError(f"{address} responds, but the client's ARP entry {mac} belongs to no surviving node")

    takeover = await stage.until_logged("speaker", "address_announced", after=pulled, address=address)
    garps = (one.at for one in client.frames if one.gratuitous and one.claims == (address, mac))
    updates = (one.at for one in client.neighbours if (one.address, one.mac) == (address, mac))
    return NodeDeath(
        run=index,
        service=service,
        address=address,
        outage_s=round(gap.length_s, 4),
        owner_before=before,
        owner_after=after,
        cable_pulled=pulled,
        last_good=gap.last_good,
        suspected=stage.logged_at("speaker", "member_suspected", after=pulled, node=before),
        declared_dead=stage.logged_at("speaker", "member_dead", after=pulled, node=before),
        takeover=takeover,
        first_garp=next((at for at in garps if at >= pulled), None),
        neighbour_updated=next((at for at in updates if at >= pulled), None),
        first_good=gap.first_good,
    )


async def outage(stage: Stage, address: str, before: str) -> tuple[float, Outage]:
    """Power off a node; return the time and the outage. It reads no speaker state, so it can also measure MetalLB."""
    client = stage.client
    client.clear()
    client.start(address)
    try:
        await client.until(
            lambda: (
                stage.owner_by_mac(client.mac_of(address)) == before and sum(one.good for one in client.attempts) >= GOOD_BEFORE
            ),
            f"responses from {before}, which announces {address}",
        )
        pulled: float = stage.inject(Kill(before))["unplugged"]
        await client.until(
            lambda: sum(one.good and one.start > pulled for one in client.attempts) >= GOOD_AFTER,
            f"{GOOD_AFTER} responses after the takeover",
        )
    finally:
        client.stop()
    gap = longest_gap(client.attempts, after=pulled)
    assert gap is not None  # Requests succeeded before and after.
    return pulled, gap
