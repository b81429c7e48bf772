"""BGP's convergence and resource use, against their targets.

First 10,000 routes on four sessions with BIRD, without a cluster; then a three-node lab with FRR and BIRD.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import re
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from ipaddress import IPv4Address, ip_network
from pathlib import Path
from typing import Final

from structlog.testing import capture_logs

from lab.bench.support import arguments, processes
from lab.bench.support.documents import endpoint_slice
from lab.bench.support.labs import fresh_lab
from lab.bench.support.table import Report, spread
from lab.cluster import downloads
from lab.harness import events
from lab.harness.peering import FROM_POOL, peered
from lab.harness.stage import NAMESPACE, Stage
from lab.network import netns, topology
from lab.network.setns import inside
from lab.network.topology import Topology
from lab.observation import process_stats
from lab.observation.process_stats import CpuMeter
from lab.routers.fabric import ROUTER_AS, SPEAKER_AS, Fabric, configurations
from lab.routers.fabric import running as running_routers
from lab.routers.model import Bfd, Kind
from lab.routers.process import Daemon
from lab.scenarios import bgp
from lab.scenarios.many_services import for_each
from lab.waiting import until
from metallb_py.kube.resources import ENDPOINT_SLICES
from metallb_py.telemetry.log import get_logger
from speaker.bgp.exabgp.supervisor import Supervisor
from speaker.bgp.model import Neighbor, Prefix, Route
from speaker.processes.child import Spawner

DOWNLOAD: Final = downloads.for_lab
HOLD_TIME_S: Final = 3
ROUTES: Final = 10_000
FIRST: Final = IPv4Address("198.18.0.0")
CROWD: Final = 1_000
RESTARTS: Final = 5
REST_S: Final = 6.0
"""After a restart, for the Events that follow."""
IDLE_S: Final = 30.0


# Without a cluster


@asynccontextmanager
async def _two_routers(folder: Path) -> AsyncIterator[Topology]:
    """Build a network with one node, and run BIRD on both routers with a session for each address family."""
    plan = topology.plan(topology.lab_id(folder), nodes=1)
    routers = Fabric(plan)
    try:
        await netns.build(plan)
        await routers.replace(configurations(plan, kinds=[Kind.BIRD] * 2, hold_time_s=HOLD_TIME_S, twice=True))
        yield plan
    finally:
        await routers.stop()
        netns.tear_down(plan.lab_id)


async def bulk(report: Report, folder: Path) -> None:
    """Advertise and withdraw 10,000 routes on four sessions with the minimum hold time."""
    async with _two_routers(folder) as plan, asyncio.TaskGroup() as group:
        (node,), birds = plan.nodes, running_routers(plan).values()
        neighbors = [
            Neighbor(
                name=str(peer),
                peer=peer,
                local=local,
                local_as=SPEAKER_AS,
                peer_as=ROUTER_AS,
                router_id=node.ip,
                hold_time_s=HOLD_TIME_S,
            )
            for router in plan.routers
            for peer, local in ((router.ip, node.ip), (router.ip6, node.ip6))
        ]
        exabgp = Supervisor(Spawner(folder / "run", user=None), get_logger("bench"), on_change=lambda: None)

        async def moved(prefixes: Sequence[Prefix]) -> float:
            routes = {neighbor.key: {prefix: Route(prefix, node.ip) for prefix in prefixes} for neighbor in neighbors}
            began = time.monotonic()
            exabgp.want(neighbors, routes)
            await _until(lambda: all(_count(bird) == 2 * len(prefixes) for bird in birds), f"{len(prefixes)} routes")
            return time.monotonic() - began

        with inside(plan.netns(node.name)), capture_logs() as lines:
            exabgp_task = group.create_task(exabgp.run(), name="ExaBGP")
            exabgp.want(neighbors, {})
            await until(lambda: all(exabgp.sessions.states[neighbor.key].up for neighbor in neighbors), "four sessions")
            announced = await moved([ip_network(f"{FIRST + number}/32") for number in range(ROUTES)])
            withdrawn = await moved([])
            lost = sum(line["event"] == "BGP session lost" for line in lines)
            exabgp_task.cancel()
    report.add(f"{ROUTES} routes announced to 4 peers", f"{announced:.2f} s", "<= 7 s", key="bulk_announce_s")
    report.add(f"{ROUTES} routes withdrawn from 4 peers", f"{withdrawn:.2f} s", "<= 6 s", key="bulk_withdraw_s")
    report.add("sessions with hold time 3 s lost meanwhile", str(lost), "0", key="bulk_lost")


def _count(router: Daemon, neighbor: str = "") -> int:
    """How many routes BIRD has, from one neighbour or from all."""
    text = router.query(f"show route count {f'protocol {neighbor}' if neighbor else ''}")
    return sum(int(count) for count in re.findall(r"(\d+) of \d+ routes for \d+ networks in table", text))


async def _until(holds: Callable[[], bool], what: str) -> None:
    await until(lambda: asyncio.to_thread(holds), what)  # Querying a router blocks, and our side must keep running.


# In a lab


async def first_route(report: Report, stage: Stage, runs: int) -> None:
    """Time the first route of single new Services."""
    took = [1000 * service.routed["r2"] async for service in bgp.first_route(stage, runs)]
    report.add(
        f"Service created -> BIRD forwards to all 3 nodes, {runs} runs",
        spread(took, "ms"),
        "median <= 25 ms",
        key="first_route",
    )


async def node_death(report: Report, stage: Stage, runs: int) -> None:
    """Power off a node, with BFD at 3 x 100 ms."""
    deaths = [death async for death in bgp.node_death(stage, runs)]
    took = [death.seconds for death in deaths]
    report.add(
        f"node power-off -> its routes gone at FRR and BIRD, {runs} runs", spread(took, "s"), "<= 0.5 s", key="node_death"
    )


async def rolling_restart(report: Report, stage: Stage, runs: int) -> None:
    """Restart every speaker under 200 new connections a second."""
    restarts = [restart async for restart in bgp.rolling_restart(stage, runs)]
    failed = sum(len(restart.failed) for restart in restarts)
    asked = sum(restart.requests for restart in restarts)
    cut = sum(restart.cut for restart in restarts)
    figure = f"{failed} of {asked} failed, {cut} cut"
    report.add(f"planned stop and rolling restart of all nodes, {runs} runs", figure, "0 failed", key="rolling_restart")


async def speaker_death(report: Report, stage: Stage, runs: int) -> None:
    """SIGKILL a speaker, without graceful restart."""
    took = []
    async with peered(stage), bgp.service_under_load(stage, "bgp-speaker-death") as address:
        node = stage.topology.nodes[0]
        for _ in range(runs):
            pid = stage.speakers()[node.name]
            began = await asyncio.to_thread(events.kill_speaker, stage, node.name)
            gone = await stage.routers.routed(address, stage.routers.every_node - {str(node.ip)}, after=began)
            took.append(1000 * (gone["r2"] - began))
            await bgp.restarted(stage, address, node.name, pid)
    report.add(
        f"speaker killed with -9 -> its routes gone at BIRD, {runs} runs", spread(took, "ms"), "<= 50 ms", key="speaker_death"
    )


async def crowd(report: Report, stage: Stage, _: int) -> None:
    """1,000 Services, with four sessions for each speaker."""
    async with peered(stage, bfd=Bfd(300, 3), twice=True, addresses="198.19.0.0/21"):
        bird, sessions = stage.routers.daemons["r2"], 2 * len(stage.topology.nodes)
        created = await _create(stage, CROWD)
        await _until(lambda: _count(bird) == sessions * CROWD, f"{CROWD} routes in each of {sessions} sessions")
        took = time.monotonic() - created
        report.add(f"{CROWD} Services, last create -> all routes from 3 nodes", f"{took:.2f} s", "<= 2 s", key="crowd_s")
        restarts = [await _restart(stage, bird) for _ in range(RESTARTS)]
        report.add(
            f"speaker started -> its {CROWD} routes at BIRD, {RESTARTS} runs",
            spread(restarts, "s"),
            "median <= 2 s",
            key="restart_s",
        )
        await _cost(report, stage)


async def _create(stage: Stage, count: int) -> float:
    """Create Services concurrently; return the time of the last create.

    The EndpointSlices are created first, so that kube-controller-manager is not the bottleneck.
    """
    node = stage.topology.nodes[0]
    endpoints = [{"addresses": [str(node.pod_network[2])], "conditions": {"ready": True}, "nodeName": node.name}]
    names = [f"crowd-{number}" for number in range(count)]
    await for_each(names, lambda name: stage.kube.create(ENDPOINT_SLICES, endpoint_slice(name, endpoints), namespace=NAMESPACE))
    await for_each(names, lambda name: stage.create_service(name, FROM_POOL, selector=None))
    return time.monotonic()


async def _restart(stage: Stage, bird: Daemon) -> float:
    """Restart a speaker; return the seconds from its process start until the router has all its routes."""
    node = stage.topology.nodes[0]
    await asyncio.to_thread(events.stop_speaker, stage, node.name)
    pid = stage.speakers()[node.name]
    await _until(lambda: _count(bird, node.name) == CROWD, f"{CROWD} routes from {node.name}")
    took = process_stats.age_s(pid)
    await asyncio.sleep(REST_S)
    return took


async def _cost(report: Report, stage: Stage) -> None:
    """Measure the idle CPU and memory of one speaker and its BGP container."""
    node = stage.topology.nodes[-1].name
    speaker, spawner = stage.speakers()[node], stage.speakers("bgp")[node]
    children = processes.family(spawner)
    meter = CpuMeter(children)
    await asyncio.sleep(IDLE_S)
    percents = meter.percents()
    each = ", ".join(f"{_name(child)} {percent:.2f}" for child, percent in zip(children, percents, strict=True))
    report.add(
        "idle CPU of ExaBGP and BFD, 4 peers, 300 ms x 3", f"{sum(percents):.2f} % of a core ({each})", "<= 1 %", key="idle_cpu"
    )
    own_mib, total_mib = process_stats.rss_mib(speaker), sum(map(process_stats.rss_mib, (speaker, *children)))
    figure = f"{total_mib:.0f} MiB, of which the speaker {own_mib:.0f}"
    report.add(f"RSS of speaker, ExaBGP and BFD, 4 peers, {CROWD} routes", figure, "<= 190, <= 115 MiB", key="rss")


def _name(pid: int) -> str:
    """Return a short name for a process of the BGP container."""
    words = Path(f"/proc/{pid}/cmdline").read_text(encoding="utf-8", errors="replace")
    return next((name for name in ("spawner", "relay", "speaker.bfd", "exabgp") if name in words), words[:20])


PARTS: Final[Mapping[str, tuple[Callable[[Report, Stage, int], Awaitable[None]], int]]] = {
    "first_route": (first_route, 20),
    "node_death": (node_death, 5),
    "speaker_death": (speaker_death, 5),
    "rolling_restart": (rolling_restart, 2),
    "crowd": (crowd, 1),
}
"""The lab parts and their default number of runs. `crowd` is last because it does not clean up."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags."""
    arguments.add_json(parser)
    arguments.add_selection(parser, "--only", ("bulk", *PARTS))
    parser.add_argument("--runs", type=int, help="number of runs of each repeated part")


async def run(options: argparse.Namespace) -> None:
    """Print each row as it is measured."""
    report = Report(to_stderr=options.json)
    if "bulk" in options.only:
        with tempfile.TemporaryDirectory() as folder:
            await bulk(report, Path(folder))
    if parts := [part for name, part in PARTS.items() if name in options.only]:
        with fresh_lab("bgp") as where:
            async with Stage.set(where) as stage:
                for part, usual_runs in parts:
                    await part(report, stage, options.runs or usual_runs)
    if options.json:
        print(json.dumps({"bgp": report.by_key, "load": os.getloadavg()[0]}))
