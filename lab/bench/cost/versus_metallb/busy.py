"""A speaker's CPU and memory in a busy cluster, and both daemons' leaks.

The part `busy` creates 10,000 LoadBalancer Services and changes 5,000 endpoints a minute, like constant rollouts. The Services
are labeled for another service proxy, because kube-proxy would need a whole core for them.

In the search for leaks, each round creates and deletes Services with new names and IPs, on two nodes.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import time
from functools import partial
from ipaddress import IPv4Address
from typing import Any, Final

from lab.bench.cost.versus_metallb.parts import WRITTEN, Run
from lab.bench.support import documents, products, table
from lab.bench.support.labs import fresh_lab
from lab.bench.support.watches import following
from lab.cluster.handle import SYSTEM
from lab.harness.stage import NAMESPACE, Stage
from lab.observation import process_stats
from lab.observation.process_stats import CpuMeter
from lab.scenarios import many_services
from lab.waiting import until
from metallb_py.kube.resources import ENDPOINT_SLICES, SERVICE_L2_STATUSES, SERVICES

FIRST_IP: Final = IPv4Address("198.18.64.1")
LAST_IP: Final = IPv4Address("198.18.127.254")
ADDRESSES: Final = f"{FIRST_IP}-{LAST_IP}"
ADDRESS_POOL: Final = "metallb.io/address-pool"
LABELS: Final = {"service.kubernetes.io/service-proxy-name": "nobody"}


def endpoints(stage: Stage, number: int, revision: int) -> list[dict[str, Any]]:
    """Return one endpoint per node; each revision replaces one of them."""
    ready, nodes = {"ready": True, "serving": True, "terminating": False}, stage.topology.nodes
    # For each node, how often its Pod has been replaced. The nodes take turns.
    pods = [(revision + len(nodes) - 1 - place) // len(nodes) for place in range(len(nodes))]
    return [
        {"addresses": [f"10.{200 + pod % 50}.{number // 250}.{1 + number % 250}"], "nodeName": node.name, "conditions": ready}
        for pod, node in zip(pods, nodes, strict=True)
    ]


async def _create(stage: Stage, number: int, labels: dict[str, str] = LABELS, **spec: str) -> None:
    name = f"busy-{number}"
    metadata = {"name": name, "labels": labels, "annotations": {ADDRESS_POOL: many_services.POOL}}
    usual = {"type": "LoadBalancer", "ports": [{"name": "http", "port": 80}], "allocateLoadBalancerNodePorts": False}
    service = {"metadata": metadata, "spec": usual | spec}
    await stage.kube.create(SERVICES, service, namespace=NAMESPACE)
    slice_ = documents.endpoint_slice(name, endpoints(stage, number, 0))
    slice_["metadata"]["labels"] |= labels
    await stage.kube.create(ENDPOINT_SLICES, slice_, namespace=NAMESPACE)


async def measure(run: Run) -> None:
    """Change endpoints at a steady rate; find the highest CPU and memory of any speaker in the last minute."""
    stage, _, options, figures = run
    services = options.services
    await many_services.add_pool(stage, ADDRESSES)
    async with following(stage.kube, WRITTEN) as (addresses, written):
        await many_services.for_each(range(services), partial(_create, stage))
        await addresses.until(lambda: sum(name.startswith("busy-") for name in addresses.got) >= services)
        await written.until_quiet()
    speakers = stage.speakers().values()
    for minute in range(options.minutes):
        meter, began = CpuMeter(speakers), time.monotonic()
        async with asyncio.TaskGroup() as group:
            for index in range(options.changes):
                revision, number = divmod(minute * options.changes + index, services)
                patch = {"endpoints": endpoints(stage, number, 1 + revision)}
                group.create_task(
                    stage.kube.patch(ENDPOINT_SLICES, f"busy-{number}", patch, namespace=NAMESPACE), name="change"
                )
                await asyncio.sleep(began + 60 * (index + 1) / options.changes - time.monotonic())
        figures["busy_changes"] = 60 * options.changes / (time.monotonic() - began)
        figures["busy_percent"] = max(meter.percents())
        figures["busy_mib"] = max(map(process_stats.pss_mib, speakers))
        print(f"minute {minute + 1}: {figures['busy_percent']:.1f} % of a core, {figures['busy_mib']:.0f} MiB", file=sys.stderr)


async def _round(stage: Stage, numbers: range) -> None:
    """Create Services, wait until they are announced, delete them, and wait until they are withdrawn."""

    async def delete(number: int) -> None:
        await stage.delete_service(f"busy-{number}")
        await stage.kube.delete(ENDPOINT_SLICES, f"busy-{number}", namespace=NAMESPACE)

    async def announced(count: int) -> bool:
        await asyncio.sleep(1)  # The list is expensive.
        return len((await stage.kube.list_all(SERVICE_L2_STATUSES, namespace=SYSTEM)).items) == count

    await many_services.for_each(numbers, lambda number: _create(stage, number, {}, loadBalancerIP=str(FIRST_IP + number)))
    await until(partial(announced, len(numbers)), "the announcements")
    await many_services.for_each(numbers, delete)
    await until(partial(announced, 0), "the withdrawals")


async def look_for_leaks(services: int, rounds: int) -> None:
    """Print the daemons' anonymous memory and descriptors after each round."""
    if FIRST_IP + rounds * services > LAST_IP:
        raise argparse.ArgumentTypeError(f"--rounds times --services exceeds the pool {ADDRESSES}; try --services 300")
    with fresh_lab("leaks", nodes=2) as where:
        async with Stage.opened(where) as stage:
            await products.install_in_lab(stage, "default")
            await many_services.add_pool(stage, ADDRESSES)
            pids = {f"speaker {node}": pid for node, pid in sorted(stage.speakers().items())}
            pids["controller"] = stage.pods("controller-")[0]["pids"]["controller"]
            print(table.head("round", *pids))
            for done in range(rounds + 1):
                if done:
                    await _round(stage, range((done - 1) * services, done * services))
                usage = [
                    f"{process_stats.anonymous_mib(pid):.1f} MiB, {process_stats.descriptors(pid)} descriptors"
                    for pid in pids.values()
                ]
                print(table.line(str(done), *usage), flush=True)
