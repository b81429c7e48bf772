"""Finds out which nodes answer for a Service while the network is faulty."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from ipaddress import IPv4Address

from lab.harness.stage import NAMESPACE, Stage
from lab.waiting import until
from tests.e2e.stages import a_stage
from tests.support.labs import Lab
from tests.support.networks.wire import questions
from tests.support.packet_sockets import in_packet_path

SERVICES = ("split-1", "split-2", "split-3", "split-4")
ALL = frozenset({"n1", "n2", "n3"})


@asynccontextmanager
async def split(lab: Lab) -> AsyncIterator[tuple[Stage, Mapping[str, str]]]:
    """Some Services with their addresses; whatever is wrong is put right at the end."""
    async with a_stage(lab, *SERVICES) as stage:
        addresses = {name: await stage.until_external_ip(name) for name in SERVICES}
        await stage.until_proxied(SERVICES[-1])
        await owners(stage)
        try:
            yield stage, addresses
        finally:
            lab.handle.heal()


def answering(stage: Stage, address: str, asker: str = "client") -> frozenset[str]:
    """The nodes that answer a machine's question for an address."""
    with questions(stage.topology, asker) as asking:
        macs = asking.macs_of(IPv4Address(address))
    return frozenset(stage.owner_by_mac(mac) or mac for mac in macs)


async def until_answered_by(stage: Stage, address: str, sides: tuple[frozenset[str], ...], asker: str = "client") -> None:
    """Until one node on each of these sides answers."""

    async def look() -> bool:
        found = answering(stage, address, asker)
        return all(len(found & side) == 1 for side in sides)

    await until(look, f"{address} answered once on each of {sides}")


async def until_idle_speakers_hold_no_socket(lab: Lab) -> None:
    """Wait until each speaker is between two probes, with no tap and no packet socket for IPv4 or IPv6."""
    pids = lab.pids("speaker", "speaker")
    assert len(pids) == len(ALL)
    for pod, pid in pids.items():
        await until(lambda pid=pid: not in_packet_path(pid).total(), f"{pod} to close its sockets")


async def owners(stage: Stage) -> dict[str, str]:
    """Who owns each Service once the nodes are healthy and the speakers agree."""
    await stage.until_healthy()
    return {name: await stage.settled_owner(f"{NAMESPACE}/{name}") for name in SERVICES}
