"""Black-box measurements in a lab, identical for metallb-py and MetalLB's binaries.

CPU and memory come from /proc; times are as seen by a watch, a client or a router. Both products use the same manifests, except
for the container commands and MetalLB's wider RBAC.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import signal
import time
from ipaddress import IPv4Address
from pathlib import Path
from statistics import mean, median
from typing import Any, Final, NamedTuple

from lab.bench.support import arp
from lab.bench.support.watches import STATES, Addresses, Writes, following
from lab.clients import arping
from lab.harness import events
from lab.harness.peering import peered
from lab.harness.stage import Stage
from lab.network.topology import CLIENT
from lab.observation import process_stats
from lab.observation.process_stats import CpuMeter
from lab.scenarios import bgp, first_service, many_services, node_death
from lab.waiting import until
from metallb_py.kube.resources import EVENTS, IP_ADDRESS_POOLS, SERVICE_L2_STATUSES, SERVICES, Resource

STABLE_S: Final = 5.0
"""An owner that is stable for this long means that memberlist has converged."""
LIMIT_S: Final = 300.0
FIRST_SERVICES: Final = 15
FIRST_ROUTES: Final = 5
ROUNDS: Final = 4
ROUTER: Final = "r2"

WRITTEN: Final[tuple[Resource[Any], ...]] = (SERVICES, EVENTS, IP_ADDRESS_POOLS, STATES, SERVICE_L2_STATUSES)
"""What both products write for a Service."""

Figures = dict[str, float]


class Run(NamedTuple):
    """What a part gets: a lab, the IP of its Service, the command's options, and a place for its results."""

    stage: Stage
    address: str
    options: argparse.Namespace
    found: Figures


async def add_service(stage: Stage) -> str:
    """Create a Service, and return its IP once one node announces it."""
    await stage.create_service("web")
    address = await stage.until_external_ip("web")
    await _owner(stage, address)
    return address


async def _owner(stage: Stage, address: str) -> str:
    """Wait until exactly one node has answered ARP for the IP for STABLE_S, and return it."""

    def settled() -> str | None:
        replies = [frame for frame in stage.client.frames if frame.sender == address and not frame.gratuitous]
        recent = {frame.sender_mac for frame in replies if frame.at > time.monotonic() - STABLE_S}
        stable = len(recent) == 1 and replies[0].at < time.monotonic() - STABLE_S
        return stage.owner_by_mac(recent.pop()) if stable else None

    stage.client.clear()
    asking = asyncio.create_task(arping.send_requests(stage.topology, CLIENT, [address], every_s=0.2), name="ARP requests")
    try:
        return await until(settled, f"one node that answers for {address}", timeout_s=LIMIT_S)
    finally:
        asking.cancel()


def _controller(stage: Stage) -> int:
    """Return the controller's PID."""
    (pod,) = [pod for pod in stage.pods("controller-") if pod["pids"]]
    return int(pod["pids"]["controller"])


def _memory(stage: Stage) -> float:
    return median(map(process_stats.pss_mib, stage.speakers().values()))


# The parts. Each leaves the cluster usable for the next, and `many` leaves its Services.


async def small(run: Run) -> None:
    """Measure the latency of single new Services."""
    stage, _, _, figures = run
    figures["memory_0_mib"] = _memory(stage)
    services = [service async for service in first_service.run(stage, FIRST_SERVICES, logs=False)]
    figures["status_ms"] = 1000 * median(service.assigned_s for service in services)
    figures["answer_ms"] = 1000 * median(service.first_good_s for service in services)


async def death(run: Run) -> None:
    """Measure the outage when the announcing node loses power."""
    stage, address, _, figures = run
    try:
        _, gap = await node_death.outage(stage, address, await _owner(stage, address))
    finally:
        stage.heal()
    figures["outage_s"] = gap.length_s
    await stage.until_speakers_ready()
    await _owner(stage, address)


async def many(run: Run) -> None:
    """Create 1,000 Services, then measure the idle speakers, ARP and a controller restart."""
    stage, address, options, figures = run
    async with following(stage.kube, WRITTEN) as (addresses, written):
        controller = _controller(stage)
        before = process_stats.cpu_s(controller)
        await many_services.add_pool(stage)
        creation = await many_services.appear(stage)
        names = [name for name in addresses.seen if name.startswith("many-")]
        figures["assigned_s"] = max(addresses.got[name] for name in names) - max(addresses.seen[name] for name in names)
        figures["assigned_total_s"] = max(addresses.got[name] for name in names) - min(addresses.seen[name] for name in names)
        figures["writes"] = written.count(*written.at)
        figures["controller_cpu_s"] = process_stats.cpu_s(controller) - before
        figures["speakers_cpu_s"] = creation.cpu_s
        speakers = stage.speakers().values()
        meter = CpuMeter(speakers)
        await asyncio.sleep(options.seconds)
        figures["rest_percent"] = mean(meter.percents())
        figures["rest_mib"] = mean(map(process_stats.rss_mib, speakers))
        figures["memory_1000_mib"] = _memory(stage)
        await _arp(stage, address, figures)
        await _restart(stage, addresses, written, figures)


async def _arp(stage: Stage, address: str, figures: Figures) -> None:
    """Measure ARP reply latency and throughput for one IP."""
    speaker = stage.speakers()[await _owner(stage, address)]
    target = [IPv4Address(address)]
    with arp.open_socket(stage.topology.netns(stage.topology.client.name), "eth0") as client:
        figures["arp_us"] = 1000 * median(took for _ in range(ROUNDS) for took in arp.latencies(client, target))
        _, figures["arp_per_s"], figures["arp_cpu_us"] = arp.flood(client, target * 200, lambda: process_stats.cpu_s(speaker))


async def _restart(stage: Stage, addresses: Addresses, written: Writes, figures: Figures) -> None:
    """Restart the controller, and time a Service that is created meanwhile."""
    old, name = _controller(stage), "after-restart"
    os.kill(old, signal.SIGTERM)
    old_process = Path(f"/proc/{old}")
    await until(lambda: not old_process.exists(), "the controller's end", timeout_s=LIMIT_S)
    began = time.perf_counter()
    await stage.create_service(name)
    await addresses.until(lambda: name in addresses.got)
    figures["restart_s"] = process_stats.age_s(_controller(stage)) - (time.perf_counter() - addresses.got[name])
    await written.until_quiet()
    figures["restart_writes"] = written.count(*written.at, since=began)


async def routed(run: Run) -> None:
    """Measure BGP with two routers; without BFD, which MetalLB only has with FRR."""
    stage, address, _, figures = run
    routes = [route async for route in bgp.first_route(stage, FIRST_ROUTES, bfd=None)]
    figures["route_ms"] = 1000 * median(route.routed[ROUTER] for route in routes)
    async with peered(stage, bfd=None):
        router, before, lost = stage.routers.daemons[ROUTER], stage.speakers(), set[str]()

        def back() -> bool:
            now = router.sessions()
            lost.update(name for name, up in now.items() if not up)
            return len(lost) == len(now) == len(before) and all(now.values())

        restart = asyncio.create_task(_restart_speakers(stage), name="restart")
        await until(back, "a session of every speaker again", timeout_s=LIMIT_S)
        figures["sessions_s"] = max(map(process_stats.age_s, stage.speakers().values()))
        await restart
    await _restart_speakers(stage)  # So that BGP state does not count in later memory figures.
    await stage.until_speakers_ready()
    await _owner(stage, address)


async def _restart_speakers(stage: Stage) -> None:
    await asyncio.gather(*(asyncio.to_thread(events.stop_speaker, stage, node) for node in stage.nodes))
