"""Runs a chaos plan in a new lab and records the effects (`python -m lab chaos`).

The client continuously sends ARP requests for every Service IP, and dumpcap records the replies and announcements. After each
round all faults are healed and a calm period follows, which the verdicts check. It starts when all Pods are ready, all nodes
are healthy and the speakers agree (or SETTLE_S has passed), and lasts for ARP_ROUNDS_PER_CALM requests per IP. Actions are
logged for `lab timeline`.

Each calm also records the Announced conditions and `lbctl explain`. A long run ends with an outage, which they must report too.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import shlex
import signal
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from lab.chaos import status as reported
from lab.chaos import verdicts
from lab.chaos.plan import (
    ROUND_S,
    TEXTS,
    Action,
    ApiAction,
    BreakStreams,
    Drain,
    Exclude,
    Forbid,
    KillProcess,
    Narrow,
    OneShot,
    Round,
    Step,
    Write,
    plan,
)
from lab.chaos.verdicts import Report, Sample
from lab.clients import arping
from lab.clients.kubectl import CommandError, custom_resource
from lab.cluster.handle import SYSTEM
from lab.faults.model import Kill
from lab.harness import events, overlap
from lab.harness.site import new_lab, usual_owner
from lab.harness.stage import NAMESPACE, Stage, in_background
from lab.network.topology import CLIENT, FIRST_POOL_OFFSET, Topology
from lab.observation import capture, daemons
from lab.paths import LAB_COMMAND, LabError, Paths
from lab.waiting import WaitTimeoutError, until
from metallb_py.kube.errors import KubeError
from metallb_py.kube.objects import Service
from metallb_py.kube.resources import L2_ADVERTISEMENTS, SERVICE_L2_STATUSES, SERVICES

ARP_INTERVAL_S: Final = 0.005
ARP_ROUNDS_PER_CALM: Final = 3
AGREE_S: Final = 2.0
"""Within this time all speakers must know that the faults are over."""
SETTLE_S: Final = 8.0
SAMPLE_EVERY_S: Final = 5.0
RECOVER_S: Final = 90.0
HOLD_DOWN_S: Final = 300.0
"""A node that failed a health check gets its IPs back after a hold-down of up to 240 s."""
EXPLAINED: Final = 2
"""How many Services `lbctl explain` is run for at each comparison."""
OUTAGE_FROM_ROUNDS: Final = 3
"""Shorter runs skip the final outage: Kubernetes takes 40 s to notice a dead node."""
TENANT: Final = "chaos-1"
"""The Service whose owner writes invalid annotations. It may lose its address for that, and gets it back afterwards."""


@dataclass(slots=True)
class Record:
    """The observations of a run."""

    directory: Path
    began: float
    calms: list[tuple[float, float]] = field(default_factory=list)
    samples: list[Sample] = field(default_factory=list)
    reports: list[tuple[tuple[float, float], list[Report]]] = field(default_factory=list)
    arp_requests: int = 0

    def count_request(self) -> None:
        """Count one ARP request."""
        self.arp_requests += 1

    def log(self, what: str, **facts: object) -> None:
        """Print a progress line and log it for the timeline."""
        at = time.monotonic()
        print(f"{at - self.began:8.1f} s  {what} {' '.join(str(fact) for fact in facts.values())}".rstrip(), flush=True)
        with (self.directory.parent / "chaos.log").open("ab") as log:
            log.write(msgspec.json.encode({"mono": at, "level": "info", "msg": what, **facts}) + b"\n")


def chaos(paths: Paths, *, length_s: float, seed: int, nodes: int, services: int) -> int:
    """Start a lab, run the faults, remove the lab; return 0 when the verdicts find nothing.

    Raises:
        LabError, TopologyError: the topology is invalid, a lab is already running, or it did not settle in time.
    """
    names = [f"n{number}" for number in range(1, nodes + 1)]
    try:
        rounds = plan(seed, max(1, math.ceil(length_s / ROUND_S)), names)
    except ValueError as error:
        raise LabError(str(error)) from None
    print(f"chaos: seed {seed}, {len(rounds)} rounds of {ROUND_S:g} s, {nodes} nodes, {services} Services", flush=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Treat it like Ctrl-C, so that the lab is removed.
    with new_lab(paths, nodes):
        try:
            findings = asyncio.run(_run(paths, rounds, services))
        except (KubeError, WaitTimeoutError, KeyboardInterrupt) as error:
            raise LabError(f"chaos: {str(error) or 'interrupted'}; logs are in {paths.logs}") from error
    print(*findings, f"chaos: seed {seed}: {len(findings) or 'no'} findings; the record is in {paths.logs / 'chaos'}", sep="\n")
    print(f"  {LAB_COMMAND} timeline --capture {shlex.quote(str(paths.logs / 'chaos' / 'client.pcap'))}")
    return 1 if findings else 0


async def _run(paths: Paths, rounds: Sequence[Round], services: int) -> list[str]:
    async with Stage.set(paths) as stage:
        network = stage.topology.network
        pool = frozenset(str(network[offset]) for offset in range(FIRST_POOL_OFFSET, 256))
        if services > len(pool):
            raise LabError(f"--services is {services}, but the lab's pool has only {len(pool)} IPs")
        record = Record(paths.logs / "chaos", time.monotonic())
        record.directory.mkdir()
        # With the webhook, an edit would block on a controller that another step has cut off, and that step could not end.
        stage.user.run("delete", "validatingwebhookconfigurations", "--all")
        before = await _make_services(stage, services)
        await _until_converged(stage, RECOVER_S)
        addresses = frozenset(address for each in before.values() for address in each)
        file = record.directory / "client.pcap"
        requests = arping.send_requests(
            stage.topology, CLIENT, sorted(addresses), every_s=ARP_INTERVAL_S, asked=record.count_request
        )
        async with capture.capturing(stage.topology, CLIENT, file, only=capture.ANNOUNCEMENTS), in_background(requests):
            async with in_background(_sample(stage, record)):
                await _calm(stage, record, len(addresses))
                for number, steps in enumerate(rounds, start=1):
                    record.log("round", number=number)
                    await _round(stage, record, steps)
                    await _calm(stage, record, len(addresses))
                    await _record_reports(stage, record, sorted(before), announced=True)
            if len(rounds) >= OUTAGE_FROM_ROUNDS:
                await _outage(stage, record, sorted(before))
            after = await _addresses(stage)
        return _judge(stage.topology, record, file, pool, before, after)


def _judge(
    topology: Topology,
    record: Record,
    file: Path,
    pool: frozenset[str],
    before: Mapping[str, list[str]],
    after: Mapping[str, list[str]],
) -> list[str]:
    frames = list(capture.read(file))
    addresses = frozenset(address for each in before.values() for address in each)
    names = {node.mac: node.name for node in topology.nodes}
    claimed = verdicts.claims(frames, addresses)
    expected = {address: usual_owner(address, names.values()) for address in addresses}
    (record.directory / "record.json").write_bytes(
        msgspec.json.encode({"began": record.began, "calms": record.calms, "before": before, "samples": record.samples})
    )
    return [
        *verdicts.wrong_owners(claimed, record.calms, names, expected),
        *(
            one
            for span, reports in record.reports
            for one in verdicts.false_reports(reports, verdicts.owners(claimed, span), names)
        ),
        *verdicts.foreign_claims(claimed, names),
        *verdicts.unassigned(frames, pool, addresses),
        *verdicts.lost_addresses(before, after),
        *verdicts.growth(record.samples, verdicts.GrowthLimits()),
    ]


# Services


async def _make_services(stage: Stage, count: int) -> dict[str, list[str]]:
    """Create this many Services and wait for their addresses."""
    for number in range(1, count + 1):  # One at a time: the API server allocates NodePorts serially anyway.
        await stage.create_service(f"chaos-{number}")

    async def all_have() -> dict[str, list[str]] | None:
        addresses = await _addresses(stage)
        return addresses if len(addresses) >= count and all(addresses.values()) else None

    return await until(all_have, f"an address for each of {count} Services", timeout_s=RECOVER_S)


async def _addresses(stage: Stage) -> dict[str, list[str]]:
    services: list[Service] = (await stage.kube.list(SERVICES, namespace=NAMESPACE))[0]
    return {
        service.metadata.name: [each.ip for each in service.status.load_balancer.ingress or ()]
        for service in services
        if service.metadata.name.startswith("chaos-")
    }


# A round and the calm after it


async def _round(stage: Stage, record: Record, steps: Round) -> None:
    """Apply and undo every step; no fault is active afterwards."""
    moments = sorted(  # Each is (time, 0 to begin or 1 to end, position in the round, step).
        [(step.at_s, 0, number, step) for number, step in enumerate(steps)]
        + [(step.ends_s, 1, number, step) for number, step in enumerate(steps) if not isinstance(step.action, OneShot)]
    )
    active: dict[Step, ExitStack] = {}
    previous_s = 0.0
    for at_s, ends, _, step in moments:
        await asyncio.sleep(at_s - previous_s)  # A slow step, such as starting the API server, must not shorten the others.
        previous_s = at_s
        if ends and step not in active:
            continue
        try:
            if ends:
                active[step].close()
                del active[step]
            else:
                active[step] = _begin(stage, step.action)
        except LabError as error:
            record.log("not_done", deed=str(step.action), back=bool(ends), error=str(error))
        else:
            record.log("ended" if ends else "done", deed=str(step.action))
    stage.heal()
    for step in active:
        if isinstance(step.action, ApiAction):
            await until(partial(_undo_again, stage, step.action), f"{step.action} to be undone", retry=CommandError)
            record.log("ended", deed=str(step.action))


def _begin(stage: Stage, action: Action) -> ExitStack:
    """Apply an action; return the stack whose end undoes it."""
    undo = ExitStack()
    match action:
        case KillProcess(name="controller"):
            events.kill_controller(stage)
        case KillProcess(node, name):
            stage.kill_container(node, name)
        case BreakStreams():
            events.break_streams(stage)
        case Forbid(daemon):
            undo.enter_context(events.forbid(stage, daemon))
        case Write(annotation, text):
            written, erased = ({"metadata": {"annotations": {annotation: value}}} for value in (TEXTS[text], None))
            undo.enter_context(overlap.patched(stage, "Service", TENANT, written, erased, namespace=NAMESPACE))
        case Exclude(node):
            undo.enter_context(events.exclude(stage, node))
        case Drain(node):
            undo.enter_context(events.drain_node(stage, node))
        case Narrow(node):
            undo.enter_context(events.deselect(stage, node))
        case _:
            undo.enter_context(overlap.fault(stage, action))
    return undo


def _undo_again(stage: Stage, action: Action) -> bool:
    """Undo an action after the API server refused that. Its context cannot be left twice, so enter and leave a new one."""
    _begin(stage, action).close()
    return True


async def _until_converged(stage: Stage, limit_s: float) -> None:
    """Wait until the speakers report that they agree."""
    nodes = frozenset(stage.nodes)

    async def converged() -> bool:
        return daemons.converged(await daemons.statuses(stage.paths), nodes)

    await until(converged, "the speakers to converge", timeout_s=limit_s)


async def _calm(stage: Stage, record: Record, addresses: int) -> None:
    """Wait until the cluster has recovered, then record a calm period."""
    healed = time.monotonic()
    await asyncio.sleep(AGREE_S)
    await stage.until_speakers_ready()
    await stage.until_healthy(timeout_s=HOLD_DOWN_S)
    with contextlib.suppress(LabError):  # If they never agree, the verdicts say what is wrong.
        await _until_converged(stage, SETTLE_S)
    begin, end = await _probe_all(record, addresses)
    record.calms.append((begin, end))
    record.log("calm", settled_after_s=round(begin - healed, 1))


async def _probe_all(record: Record, addresses: int) -> tuple[float, float]:
    """Wait until the client has sent ARP requests for every address; return the time span."""
    begin, enough = time.monotonic(), record.arp_requests + addresses * ARP_ROUNDS_PER_CALM
    await until(lambda: record.arp_requests >= enough, "ARP requests for every IP")
    return begin, time.monotonic()


async def _record_reports(stage: Stage, record: Record, services: Sequence[str], *, announced: bool) -> None:
    """Record what metallb-py reports, once its sources agree on `announced` or after RECOVER_S."""
    sample = [services[(len(record.reports) * EXPLAINED + at) % len(services)] for at in range(EXPLAINED)]
    reports: list[Report] = []

    async def settled() -> bool:
        reports[:] = await reported.conditions(stage)
        if any(one.announced != announced for one in reports):
            return False
        explained = await reported.explanations(stage, sample)
        reports.extend(explained)
        return len({(one.address, one.announced, one.node) for one in explained}) == len(set(sample))

    try:
        await until(settled, "settled statuses", timeout_s=RECOVER_S)
    except LabError:  # The verdicts name what is wrong.
        reports[:] = [*await reported.conditions(stage), *await reported.explanations(stage, sample)]
    record.reports.append((await _probe_all(record, len(services)), reports))
    record.log("reports", announced=f"{sum(one.announced for one in reports)} of {len(reports)} say announced")


async def _outage(stage: Stage, record: Record, services: Sequence[str]) -> None:
    """Cause an outage that leaves misleading status objects: the only eligible node dies, and a BGP peer is absent."""
    controllers = {pod["node"] for pod in stage.pods() if "controller" in pod["pids"]}
    victim = next(node.name for node in stage.topology.nodes if node.name not in controllers)
    only = {"nodeSelectors": [{"matchLabels": {"kubernetes.io/hostname": victim}}]}
    await stage.kube.patch(L2_ADVERTISEMENTS, "default", {"spec": only}, namespace=SYSTEM)
    events.add_peer(stage)
    stage.user.apply_documents([custom_resource("BGPAdvertisement", "absent")])

    async def moved() -> bool:
        statuses, _ = await stage.kube.list(SERVICE_L2_STATUSES, namespace=SYSTEM)
        return [one.document.get("status", {}).get("node") for one in statuses] == [victim] * len(services)

    await until(moved, f"all IPs on {victim}", timeout_s=RECOVER_S)
    stage.inject(Kill(victim))
    record.log("outage", deed=str(Kill(victim)))
    await _record_reports(stage, record, services, announced=False)


# Background tasks.


async def _sample(stage: Stage, record: Record) -> None:
    """Sample the memory, file descriptors and tasks of metallb-py's processes every few seconds."""
    while True:
        for pod in stage.pods():
            if pod["namespace"] == SYSTEM and pod["pids"]:
                status = await daemons.status_below(Path(pod["directory"]))
                for container, pid in pod["pids"].items():
                    with contextlib.suppress(OSError):
                        record.samples.append(_sample_process(f"{pod['name']}/{container}", pid, (status or {}).get("tasks")))
        await asyncio.sleep(SAMPLE_EVERY_S)


def _sample_process(name: str, pid: int, tasks: int | None) -> Sample:
    process = Path(f"/proc/{pid}")
    status = dict(line.split(":", 1) for line in (process / "status").read_text(encoding="utf-8").splitlines())
    return Sample(
        at=time.monotonic(),
        name=name,
        pid=pid,
        rss_kib=int(status.get("VmRSS", "0 kB").split()[0]),
        descriptors=len(os.listdir(process / "fd")),  # noqa: PTH208 - Only how many.
        threads=int(status["Threads"]),
        tasks=tasks,
    )
