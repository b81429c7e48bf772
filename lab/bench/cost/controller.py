"""The controller's speed, CPU time, memory and API writes with 1,000 and 10,000 Services.

The controller, with ServiceAccount files mounted as in a Pod, runs against kube-apiserver, whose CPU time includes etcd's. This
process is the client, with 16 concurrent requests; it reads their CPU and memory from /proc and counts writes with watches. All
share the host's cores, so each one's share and the load average are printed too. Allocation is also timed on its own, without
I/O.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import time
from dataclasses import replace
from statistics import median
from typing import Any, Final

from config.model import Config, Pool, PoolName, ServiceKey
from config.values import parse_range
from controller import observe
from controller.decide.plan import Change, Planner
from controller.decide.world import Service
from lab.bench.support import processes
from lab.bench.support.controllers import POOL, Lab, lab
from lab.bench.support.table import Report, spread
from lab.bench.support.watches import STATES, following
from lab.cluster import downloads
from lab.observation import process_stats
from lab.observation.process_stats import CpuMeter
from lab.scenarios.many_services import for_each
from lab.waiting import until
from metallb_py.kube.resources import EVENTS, IP_ADDRESS_POOLS, LEASES, SERVICES, Resource

DOWNLOAD: Final = downloads.for_api_server
IDLE_S: Final = 10.0
WRITTEN: Final[tuple[Resource[Any], ...]] = (SERVICES, EVENTS, IP_ADDRESS_POOLS, STATES, LEASES)
"""What the controller may write."""
NAME: Final = "controller-bench"
TARGETS: Final = {1000: ("<= 1 s", "<= 1.5 s", "<= 78 MiB"), 10_000: ("<= 6 s", "<= 12 s", "<= 110 MiB")}
"""By the number of Services: from the last create to the last address, CPU time, and memory."""


async def _ask(lab: Lab, path: str) -> bytes:
    """GET a path from the controller's status socket."""
    reader, writer = await asyncio.open_unix_connection(lab.path / NAME)
    writer.write(f"GET {path} HTTP/1.0\r\n\r\n".encode())
    answer = await reader.read()
    writer.close()
    return answer.partition(b"\r\n\r\n")[2]


async def status_writes(lab: Lab) -> float:
    """Service statuses written since the controller started."""
    lines = (await _ask(lab, "/metrics")).decode().splitlines()
    (value,) = (line.split()[1] for line in lines if line.startswith("metallb_controller_status_writes_total "))
    return float(value)


async def until_ready(lab: Lab) -> None:
    """Return once the controller has decided everything it knows."""

    async def ready() -> bool:
        status = json.loads(await _ask(lab, "/status"))
        return bool(status["world"]["ready"] and not status["pending_writes"])

    await until(ready, "the controller", retry=(OSError, json.JSONDecodeError))


def _cpu_s(pid: int) -> float:
    return sum(map(process_stats.cpu_s, processes.family(pid)))


async def burst(report: Report, lab: Lab, count: int) -> None:
    """Create Services, 16 at a time, and see when the last one has its address."""

    def add(what: str, measured: str, target: str = "") -> None:
        report.add(f"{count} Services: {what}", measured, target)

    async with lab.controller(NAME, as_in_pod=True) as controller, following(lab.client, WRITTEN) as (addresses, written):
        await until_ready(lab)
        cpu_s, server_cpu_s, user_cpu_s = _cpu_s(controller.pid), _cpu_s(lab.server.pid), time.process_time()
        begun = time.perf_counter()
        await for_each((f"s{number}" for number in range(count)), lab.create)
        created = time.perf_counter()
        await addresses.until(lambda: len(addresses.got) >= count)
        done = max(addresses.got.values())
        used_s, server_used_s = _cpu_s(controller.pid) - cpu_s, _cpu_s(lab.server.pid) - server_cpu_s
        all_s = used_s + server_used_s + time.process_time() - user_cpu_s
        writes = await status_writes(lab)
        last_address, cpu, memory = TARGETS.get(count, ("", "", ""))
        add("first create to last create", f"{created - begun:.2f} s")
        add("last create to last address", f"{done - created:.2f} s", last_address)
        await until(lambda: written.count("Event") >= count, "the Events", timeout_s=600)
        add("last address to last Event", f"{max(written.at['Event']) - done:.2f} s", "may trail")
        add("controller CPU until the last address", f"{used_s:.2f} s")
        add("controller CPU until the last Event", f"{_cpu_s(controller.pid) - cpu_s:.2f} s", cpu)
        add("API server CPU until the last address", f"{server_used_s:.2f} s")
        add("share of the API server and of the controller", f"{server_used_s / all_s:.0%}, {used_s / all_s:.0%}")
        add("controller memory", f"{process_stats.rss_mib(controller.pid):.0f} MiB", memory)
        add("status writes per Service", f"{writes / count:.3f}", "1")
        events, _ = await lab.client.list(EVENTS, namespace="default")
        add("Events per Service", f"{len(events) / count:.3f}", "1")
        add("all writes per Service", f"{written.count('Service', 'Event') / count:.3f}", "2")
        for kind in ("IPAddressPool", "ConfigurationState"):
            total, most = written.count(kind), written.most_in_a_second(kind)
            add(f"writes of {kind}, in all and most in a second", f"{total}, {most}", "<= 2 a second")
        await asyncio.sleep(2.0)
        meter, began = CpuMeter([controller.pid]), time.perf_counter()
        await asyncio.sleep(IDLE_S)
        add("idle CPU", spread(meter.percents(), "% of a core", ".2f"), "<= 0.2 %")
        add("idle writes", str(written.count(*written.at.keys() - {"Lease"}, since=began)), "0")
        add("idle Lease renewals", str(written.count("Lease", since=began)))


async def restart(report: Report, lab: Lab, count: int) -> None:
    """Start a controller with existing Services, and time a new Service that is created at the same moment."""
    name = f"new{count}"
    title = f"{count} Services present"
    async with following(lab.client, WRITTEN) as (addresses, written):
        await addresses.until(lambda: len(addresses.got) >= count)  # The initial lists must not count as startup time.
        server_cpu_s, user_cpu_s, begun = _cpu_s(lab.server.pid), time.process_time(), time.perf_counter()
        async with lab.controller(NAME, as_in_pod=True) as controller:
            await lab.create(name)
            await addresses.until(lambda: name in addresses.got)
            took_s, used_s = addresses.got[name] - begun, _cpu_s(controller.pid)
            server_used_s, user_used_s = _cpu_s(lab.server.pid) - server_cpu_s, time.process_time() - user_cpu_s
            await until_ready(lab)
            goal = {1000: "<= 1.5 s", 10_000: "<= 3 s"}.get(count, "")
            report.add(f"{title}: start to address of a new one", f"{took_s:.2f} s", goal)
            used = f"{used_s:.2f}, {server_used_s:.2f}, {user_used_s:.2f} s"
            report.add(f"{title}: CPU until then: controller, API server, user", used)
            await asyncio.sleep(2.0)
            expected = 2  # The new Service and its pool's counters.
            others = written.count("Service", "IPAddressPool", "ConfigurationState") - expected
            report.add(f"{title}: other writes after it", str(others), "0")
            report.add(f"{title}: memory after a restart", f"{process_stats.rss_mib(controller.pid):.0f} MiB")


def a_pool(name: str, ranges: list[str]) -> Pool:
    """A compiled pool."""
    return Pool(PoolName(name), tuple(parse_range(text) for text in ranges))


def a_service(number: int, family: int = 4) -> Service:
    """A new Service as the plan sees it."""
    document = {
        "metadata": {"name": f"s{number}", "namespace": "default", "uid": str(number), "resourceVersion": "1"},
        "spec": {"type": "LoadBalancer", "clusterIP": "10.96.0.1" if family == 4 else "fd00::1"},
    }
    return observe.service(SERVICES.from_mapping(document))


def decision_us(config: Config, present: int, *, family: int = 4) -> float:
    """How long the plan takes for one new Service with so many present, in microseconds: the median of many."""
    planner = Planner()
    existing = [a_service(number, family) for number in range(present)]
    planner.handle(Change(services={service.key: service for service in existing}, config=config))
    took: list[float] = []
    for number in range(present, present + 300):
        service = a_service(number, family)
        begun = time.perf_counter()
        planner.handle(Change(services={service.key: service}))
        took.append(time.perf_counter() - begun)
    return median(took) * 1e6


def decisions(report: Report) -> None:
    """Time allocation decisions without I/O."""
    plain = Config({PoolName("p"): a_pool("p", [POOL])})
    few, many = decision_us(plain, 1000), decision_us(plain, 10_000)
    report.add("plan for one new Service, 1,000 present", f"{few:.0f} µs")
    report.add("plan for one new Service, 10,000 present", f"{many:.0f} µs")
    report.add("ratio", f"{many / few:.2f}", "<= 1.2")
    huge = Config({PoolName("p"): a_pool("p", ["fc00::/64"])})
    report.add("pool of 2^64 addresses, 1,000 present", f"{decision_us(huge, 1000, family=6):.0f} µs", "< 1000 µs")
    ranges = [f"10.{number // 256}.{number % 256}.0-10.{number // 256}.{number % 256}.3" for number in range(1000)]
    scattered = Config({PoolName("p"): a_pool("p", ranges)})
    report.add("pool of 1,000 ranges, 3,000 present", f"{decision_us(scattered, 3000):.0f} µs", "< 1000 µs")
    pools = {
        PoolName(f"p{number:03}"): a_pool(f"p{number:03}", [f"10.{number // 256}.{number % 256}.0/29"]) for number in range(500)
    }
    report.add("500 pools, 3,500 present", f"{decision_us(Config(pools), 3500):.0f} µs", "< 1000 µs")


def while_many_wait(report: Report) -> None:
    """Measure the CPU time of decisions with 10,000 Services, half of them pending."""
    planner, existing = Planner(), [a_service(number) for number in range(10_000)]
    only_asked = replace(a_pool("other", ["10.1.0.0/16"]), auto_assign=False)
    pools = {PoolName("p"): a_pool("p", ["10.0.0.0-10.0.19.135"]), only_asked.name: only_asked}
    planner.handle(Change(services={svc.key: svc for svc in existing}, config=Config(pools)))
    assert len(planner.waiting) == 5000

    def cpu_us(changes: list[dict[ServiceKey, Service | None]]) -> str:
        took = []
        for change in changes:
            begun = time.process_time()
            planner.handle(Change(services=change))
            took.append(time.process_time() - begun)
        return f"{median(took) * 1e6:.0f} µs"

    new = [a_service(number) for number in range(10_000, 10_030)]
    report.add("5,000 of 10,000 pending: another pending Service", cpu_us([{svc.key: svc} for svc in new[:15]]))
    asking = [replace(svc, wanted_pool=only_asked.name) for svc in new[15:]]
    report.add("5,000 of 10,000 pending: a new Service from another pool", cpu_us([{svc.key: svc} for svc in asking]))
    report.add("5,000 of 10,000 pending: an IP is freed and reallocated", cpu_us([{svc.key: None} for svc in existing[:15]]))


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags."""
    parser.add_argument("--services", type=int, nargs="*", default=list(TARGETS), help="how many Services in each run")


async def run(options: argparse.Namespace) -> None:
    """Print the table."""
    report = Report()
    decisions(report)
    while_many_wait(report)
    for count in options.services:
        async with lab() as made:
            await burst(report, made, count)
            await restart(report, made, count)
