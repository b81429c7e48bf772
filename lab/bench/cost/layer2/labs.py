"""The parts that need a cluster: node failures, speaker crashes, IP moves and new Services.

They run the scenarios of `python -m lab run` in labs of three and ten nodes, installed from the manifests. Detection time with
a Go member is measured on memberlist alone, since serf is not a speaker.
"""

from __future__ import annotations

import math
import shutil
from collections.abc import Sequence
from statistics import median
from typing import Any, Final

import msgspec

from lab.bench.support.cables import cables
from lab.bench.support.labs import fresh_lab
from lab.bench.support.table import Report, Row, none, spread
from lab.harness.stage import Stage
from lab.observation import daemons
from lab.scenarios import first_service, many_services, node_death, planned_moves, speaker_death
from lab.waiting import until
from memberlist import configured
from memberlist.config import detection_time_max_s
from memberlist.safeguards import RESTART_LIMIT_S

PROFILES: Final = ("subsecond", "balanced", "compat")
BEYOND_DETECTION_S: Final = 0.2


async def measure(report: Report, figures: dict[str, Any], *, full: bool) -> None:
    """Report each row as it is measured."""
    runs = 10 if full else 2
    with fresh_lab("layer2") as where:
        async with Stage.set(where) as stage:
            await _three_nodes(report, stage, figures, full=full)
            await _profiles(report, stage, figures, runs)
    with fresh_lab("layer2", nodes=10) as where:
        async with Stage.set(where) as stage:
            figures["outages_10_s"] = await _node_deaths(report, stage, "10 nodes", runs)
    _beside_serf(report, figures, runs)


async def _node_deaths(
    report: Report, stage: Stage, what: str, runs: int, limits_s: tuple[float, float] = (3.2, 3.5)
) -> list[float]:
    outages = [death.outage_s async for death in node_death.run(stage, runs)]
    _outage(report, f"owner loses power, {what}", outages, *limits_s)
    return outages


async def _three_nodes(report: Report, stage: Stage, figures: dict[str, Any], *, full: bool) -> None:
    runs = 30 if full else 5
    figures["outages_3_s"] = await _node_deaths(report, stage, "3 nodes", runs)

    deaths = [result async for result in speaker_death.run(stage, runs)]
    figures["speaker_deaths"] = msgspec.to_builtins(deaths)
    silent, lost = [result.silent_s for result in deaths], sum(len(result.failed) for result in deaths)
    measured = f"no answer for {spread(silent, 's')}; {lost} requests failed with a warm cache"
    target = f"<= {RESTART_LIMIT_S:g} s, 0"
    report.add(f"speaker killed with -9, {len(deaths)} runs", measured, target, max(silent) / RESTART_LIMIT_S, none(lost))

    moves = [result async for result in planned_moves.run(stage, 5 if full else 1)]
    figures["planned_moves"] = msgspec.to_builtins(moves)
    for kind in planned_moves.MOVES:
        report.show(_moves(kind, [result for result in moves if result.move == kind]))

    first = [result async for result in first_service.run(stage, 30 if full else 15)]
    figures["first_service"] = msgspec.to_builtins(first)
    _first_service(report, first)


async def _profiles(report: Report, stage: Stage, figures: dict[str, Any], runs: int) -> None:
    """Measure resource use with 1,000 Services, and the outage with the other memberlist profiles."""
    for profile in ("patient", *PROFILES):
        if profile in PROFILES:  # patient is the default.
            await _set_profile(stage, profile)
        if profile != "compat":
            (many,) = [result async for result in many_services.run(stage, 1)]
            figures[f"many_services_{profile}"] = msgspec.to_builtins(many)
            _many_services(report, many, profile)
        if profile in PROFILES:
            limit_s = _bound_s(profile) + BEYOND_DETECTION_S
            what = f"3 nodes, profile {profile}"
            figures[f"outages_{profile}_s"] = await _node_deaths(report, stage, what, runs, (limit_s, limit_s))


def _beside_serf(report: Report, figures: dict[str, Any], runs: int) -> None:
    """With three of our members and serf, measure the time from a cut link to the first detection."""
    if shutil.which("serf") is None:
        report.add("a member is lost, serf among the others", "not measured: there is no serf (Debian package serf)")
        return
    for profile in ("patient", "balanced", "compat"):
        with cables(3, profile, serf=True) as ring:
            detections_s = [min(ring.crash(ring.hosts[run % 3])) for run in range(runs)]
        figures[f"detection_beside_serf_{profile}_s"] = detections_s
        limit_s = _bound_s(profile, members=4)
        _outage(report, f"a member is lost, serf among the others, {profile}", detections_s, limit_s, limit_s)


def _bound_s(profile: str, members: int = 3) -> float:
    return detection_time_max_s(configured(profile, "bench", "127.0.0.1"), members)


async def _set_profile(stage: Stage, profile: str) -> None:
    """Set the memberlist profile on the DaemonSet, and wait until every speaker uses it."""
    containers = stage.speaker_containers()
    others = [doc for doc in containers[0]["env"] if doc["name"] != "METALLB_ML_PROFILE"]
    containers[0]["env"] = [*others, {"name": "METALLB_ML_PROFILE", "value": profile}]
    stage.set_speaker_containers(containers, "RollingUpdate")
    nodes = frozenset(stage.nodes)

    async def everywhere() -> bool:
        statuses = await daemons.statuses(stage.paths)
        having = {doc["node"] for doc in statuses if doc["component"] == "speaker" and doc["gossip"].get("profile") == profile}
        return having == nodes and daemons.converged(statuses, nodes)

    await until(everywhere, f"all speakers with profile {profile}", timeout_s=120.0)


# Summaries


def _outage(report: Report, what: str, outages: Sequence[float], usual_s: float, worst_s: float) -> None:
    target = f"<= {usual_s:.1f} s, <= {worst_s:.1f} s"
    report.add(f"{what}, {len(outages)} runs", spread(outages, "s"), target, median(outages) / usual_s, max(outages) / worst_s)


def _moves(kind: str, moves: Sequence[planned_moves.PlannedMove]) -> Row:
    failed, cut = sum(len(move.failed) for move in moves), sum(move.cut for move in moves)
    unanswered, extra = sum(move.unanswered for move in moves), sum(len(move.path) - len(move.expected) for move in moves)
    both_s = max(move.both_s for move in moves)
    measured = (
        f"{failed} of {sum(move.requests for move in moves)} requests failed ({cut} cut), {unanswered} of"
        f" {sum(move.questions for move in moves)} ARP requests unanswered, two owners for {1000 * both_s:.1f} ms, "
        f"{extra} extra moves"
    )
    return Row(kind, measured, "0, 0, <= 50 ms, 0", (none(failed), none(unanswered), both_s / 0.05, none(extra)))


def _first_service(report: Report, services: Sequence[first_service.FirstService]) -> None:
    for phase, usual, worst in (("in the status", 16, 22), ("answered", 22, 28)):
        values = sorted(1000 * service.phases_s[phase] for service in services)
        p95 = values[math.ceil(0.95 * len(values)) - 1]
        measured = f"median {median(values):.0f} ms, p95 {p95:.0f} ms"
        report.add(f"a new Service is {phase}", measured, f"<= {usual}, <= {worst}", median(values) / usual, p95 / worst)
    phases = {name: 1000 * median(service.phases_s[name] for service in services) for name in services[0].phases_s}
    report.add("each step of it, after", ", ".join(f"{name} {at:.0f} ms" for name, at in phases.items()))


def _many_services(report: Report, run: many_services.ManyServices, profile: str) -> None:
    writes = run.writes / run.services
    if profile == "patient":
        measured = f"{run.cpu_s:.1f} s, all announced after {run.took_s:.1f} s"
        report.add(f"CPU of 3 speakers while {run.services} Services appear", measured, "<= 6 s", run.cpu_s / 6)
        measured = f"{writes:.2f}, {run.idle_writes} without a change"
        report.add("API writes by speakers for a Service", measured, "<= 3, 0", writes / 3, none(run.idle_writes))
    most = 0.01 if profile == "subsecond" else 0.005
    measured = f"{100 * run.idle_cpu:.2f} % of a core, {run.rss_mib:.0f} MiB"
    shares = (run.idle_cpu / most, run.rss_mib / 110)
    report.add(f"an idle speaker, {run.services} Services, {profile}", measured, f"<= {100 * most:g} %, <= 110 MiB", *shares)
