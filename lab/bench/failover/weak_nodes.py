"""Failover with starved speakers, a flapping link and a lossy link, for metallb-py and MetalLB.

For each fault, every product gets a new lab with its Pods as processes. These labs run side by side, so they meet the same
load, and none is measured while another starts or stops. MetalLB is built with Go, unless METALLB_BIN names its programs.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import shutil
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

from lab.bench.support import arguments
from lab.bench.support.host_load import HostLoad
from lab.bench.support.labs import fresh_lab
from lab.bench.support.products import COMPARED, COMPONENTS, install_in_lab, require
from lab.bench.support.table import by_column
from lab.bench.support.testbed import CLEAN_S, has_recovered
from lab.clients.kubectl import CommandError
from lab.cluster import downloads
from lab.cluster.handle import SYSTEM, Cluster
from lab.harness import events
from lab.harness.backoff import shows_backoff
from lab.harness.client import Client, Traffic, clean_for_s
from lab.harness.site import usual_owner
from lab.harness.stage import Stage
from lab.harness.testbed import RATE, TIMEOUT_S
from lab.harness.traffic import Target
from lab.network.topology import FIRST_POOL_OFFSET
from lab.paths import LabError, Paths
from lab.waiting import WaitTimeoutError, wait_for
from speaker.decide.time_limits import PREEMPT_DELAY_S

DOWNLOAD: Final = downloads.for_lab
VICTIM: Final = "n1"
STABLE_S: Final = 5.0
POLICIES: Final = ("Local", "Cluster")
BACKOFF_WAIT_S: Final = 30.0
"""How long speakers may take to return to their configured failure detection, which the start of the labs can slow."""

STALL_S: Final = 0.5
STARVED_BEFORE_S: Final = 10.0
RECOVERY_LIMIT_S: Final = 70.0
"""Kubernetes has removed a dead node's endpoints by then."""

FLAPS: Final = 8
DOWN_S: Final = 5.0
UP_S: Final = 10.0

LOSS_PERCENT: Final = 30
UPLINK_LOSS_PERCENT: Final = 15
LOSS_S: Final = 60.0


# The faults. Each lasts until its result is known, and then yields the time at which it began.


@contextmanager
def _starved_survivors(lab: Cluster, traffic: Traffic) -> Iterator[float]:
    with events.starved_reboot(lab, VICTIM, STALL_S, before_s=STARVED_BEFORE_S) as began:
        with suppress(WaitTimeoutError):
            wait_for(lambda: clean_for_s(traffic, began) >= CLEAN_S, "the recovery", timeout_s=RECOVERY_LIMIT_S)
        yield began


@contextmanager
def _flapping_link(lab: Cluster, _traffic: Traffic) -> Iterator[float]:
    began = time.monotonic()
    events.flap_link(lab, VICTIM, FLAPS, DOWN_S, UP_S)
    time.sleep(UP_S)
    yield began


@contextmanager
def _lossy_link(lab: Cluster, _traffic: Traffic) -> Iterator[float]:
    with events.lose_packets(lab, VICTIM, LOSS_PERCENT / 100) as began:
        time.sleep(LOSS_S)
        yield began


@contextmanager
def _lossy_uplink_of_the_others(lab: Cluster, _traffic: Traffic) -> Iterator[float]:
    others = [node for node in lab.nodes if node != VICTIM]
    with events.lose_on_uplink(lab, others, UPLINK_LOSS_PERCENT / 100) as began:
        time.sleep(LOSS_S)
        yield began


class Scenario(NamedTuple):
    """A fault, and the heading of its table."""

    title: str
    fault: Callable[[Cluster, Traffic], AbstractContextManager[float]]


SCENARIOS: Final = {
    "starved": Scenario(f"a power cut, while the other speakers stall for {STALL_S:g} s at a time", _starved_survivors),
    "flapping": Scenario(f"the link fails {FLAPS} times for {DOWN_S:g} s", _flapping_link),
    "lossy": Scenario(f"the link loses {LOSS_PERCENT} % of its packets for {LOSS_S:g} s", _lossy_link),
    "uplink": Scenario(
        f"the two other nodes share an uplink that loses {UPLINK_LOSS_PERCENT} % for {LOSS_S:g} s", _lossy_uplink_of_the_others
    ),
}


# One product's lab


def _ips(lab: Cluster) -> dict[str, str]:
    """Return an IP of the victim for each policy."""
    pool = (str(lab.topology.network[host]) for host in range(FIRST_POOL_OFFSET, 255))
    of_victim = (ip for ip in pool if usual_owner(ip, lab.nodes) == VICTIM)
    return dict(zip(POLICIES, of_victim, strict=False))


def start(stack: ExitStack, logs: Path, product: str) -> Cluster:
    """Start a lab until the stack is closed, and save its logs then."""
    where = stack.enter_context(fresh_lab(f"weak-{product}"))
    stack.callback(shutil.copytree, where.logs, logs / product)
    asyncio.run(_install(where, product))
    return Cluster(where)


async def _install(where: Paths, product: str) -> None:
    async with Stage.opened(where) as stage:
        stage.set_gateway(present=True)
        await install_in_lab(stage, product)
        if product in COMPONENTS:  # The lab's speakers have no preempt delay, unlike an installation's.
            stage.user.run(
                "set", "env", "daemonset/speaker", "--namespace", SYSTEM, f"METALLB_PREEMPT_DELAY={PREEMPT_DELAY_S:g}"
            )
            await asyncio.to_thread(events.replace_all_speakers, stage)
        for policy, ip in _ips(stage).items():
            await stage.create_service(policy.lower(), loadBalancerIP=ip, externalTrafficPolicy=policy)
            await stage.until_external_ip(policy.lower())


def _backs_off(lab: Cluster) -> bool:
    """Return whether a running speaker uses a slower profile. The logs of replaced speakers are still there."""
    names = [pod["name"] for pod in lab.pods("speaker-")]
    logs = [log for name in names for log in lab.paths.logs.glob(f"{SYSTEM}_{name}_*")]
    return any(shows_backoff(log.read_text(encoding="utf-8")) for log in logs)


def _wait_until_calm(lab: Cluster, client: Client, ips: Mapping[str, str]) -> None:
    since = time.monotonic()

    def is_served_by_victim() -> bool:
        is_steady = clean_for_s({policy: client.by_name[policy] for policy in ips}, since) >= STABLE_S
        return is_steady and all(lab.owner_by_mac(client.mac_of(ip)) == VICTIM for ip in ips.values())

    with suppress(WaitTimeoutError):  # The table then says that detection was slowed.
        wait_for(lambda: not _backs_off(lab), "the configured failure detection", timeout_s=BACKOFF_WAIT_S)
    wait_for(is_served_by_victim, f"steady answers from {VICTIM}")


def measure(scenario: Scenario, lab: Cluster) -> dict[str, str]:
    """Return a product's column of the table."""
    ips = _ips(lab)
    targets = [Target(policy, (ip,)) for policy, ip in ips.items()]
    column = {}
    with Client(lab.topology) as client:
        client.start(*targets, every_s=1 / RATE, limit_s=TIMEOUT_S)
        _wait_until_calm(lab, client, ips)
        client.keep_open(targets, open_s=TIMEOUT_S).confirm()
        backed_off = _backs_off(lab)
        with scenario.fault(lab, client.by_name) as began:
            for policy, ip in ips.items():
                owners = [(seen.at - began, lab.owner_by_mac(seen.mac)) for seen in client.neighbours if seen.address == ip]
                failovers = failover_times(owners)
                losses = client.losses(policy, began)
                column[f"`{policy}`: seconds lost"] = seconds_lost(client, policy, began)
                column[f"`{policy}`: first failover after"] = f"{failovers[0]:.1f} s" if failovers else "none"
                column[f"`{policy}`: failovers"] = str(len(failovers))
                column[f"`{policy}`: connections broken"] = str(losses.broken)
                column[f"`{policy}`: longest wait"] = f"{losses.longest_wait_s:.1f} s"
    column["detection was slowed beforehand"] = "yes" if backed_off else "no"
    return column


# The results


def failover_times(owners: Iterable[tuple[float, str | None]]) -> list[float]:
    """Return when an IP left the victim.

    `owners` has the client's neighbor entries, each with its time since the fault began.
    """
    times = []
    previous = None
    for at, owner in owners:
        if at >= 0 and previous == VICTIM and owner != VICTIM:
            times.append(at)
        previous = owner
    return times


def seconds_lost(client: Client, name: str, began: float) -> str:
    """Return the total outage that would fail as many connections, and say so if they still fail."""
    lost = f"{client.losses(name, began).lost_s:g} s"
    return lost if has_recovered(client.by_name, name, began) else f"{lost}, still failing"


def table(title: str, products: Sequence[str], columns: Mapping[str, Mapping[str, str]]) -> str:
    """Return the table of a scenario. A product whose run has failed has no entry in `columns`."""
    return by_column(title, {COMPARED[product]: columns.get(product, {}) for product in products})


def _side_by_side[T](step: Callable[[str], T], products: Iterable[str]) -> dict[str, T]:
    """Take a step for all products at once; return the results of those for which it has succeeded."""
    with ThreadPoolExecutor(len(COMPARED)) as threads:
        jobs = {product: threads.submit(step, product) for product in products}
    results = {}
    for product, job in jobs.items():
        try:
            results[product] = job.result()
        except (LabError, CommandError, OSError) as error:
            print(f"{product}: {error}", file=sys.stderr, flush=True)
    return results


def _run(name: str, products: Sequence[str], output: Path) -> bool:
    """Print and save the table of a scenario; return whether it is complete."""
    scenario = SCENARIOS[name]
    logs = output / f"logs-{name}"
    shutil.rmtree(logs, ignore_errors=True)
    began = time.monotonic()
    stacks = {product: ExitStack() for product in products}
    try:
        started = _side_by_side(lambda product: start(stacks[product], logs, product), products)
        set_up_s = time.monotonic() - began
        host = HostLoad()
        columns = _side_by_side(lambda product: measure(scenario, started[product]), started)
        used, stolen = host.percents()
    finally:
        _side_by_side(lambda product: stacks[product].close(), products)
    text = table(scenario.title, products, columns)
    text += f"\nOf the time of {os.cpu_count()} cores, {used} % was used and {stolen} % stolen by the hypervisor.\n"
    (output / f"{name}.md").write_text(text, encoding="utf-8")
    print(f"{text}It took {time.monotonic() - began:.0f} s, with {set_up_s:.0f} s for the set-up.\n", flush=True)
    return len(columns) == len(products)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags."""
    arguments.add_selection(parser, "--scenarios", SCENARIOS)
    arguments.add_selection(parser, "--products", COMPARED)
    arguments.add_output(parser, "weak-nodes")


def prepare(options: argparse.Namespace) -> None:
    """Find or build MetalLB's programs."""
    require(options.products)


def run(options: argparse.Namespace) -> bool:
    """Return whether all runs could be made."""
    products = list(dict.fromkeys(options.products))
    options.output.mkdir(parents=True, exist_ok=True)
    complete = [_run(name, products, options.output) for name in options.scenarios]
    return all(complete)
