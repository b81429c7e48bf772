"""One run of a scenario: wait until the previous one has left nothing, apply the fault, and watch its whole effect."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from contextlib import nullcontext
from typing import Final

import msgspec

from lab.bench.support.host_load import HostLoad
from lab.bench.support.outage.dead_backend import DeadBackend
from lab.bench.support.outage.prediction import what_if
from lab.bench.support.outage.scenarios import SCENARIOS, Scenario
from lab.bench.support.testbed import CLEAN_S, has_recovered, udp_flows
from lab.cluster import stacked
from lab.harness.client import Traffic, clean_for_s
from lab.harness.connections import MOVED, Connection, Connections
from lab.harness.testbed import DNS, RATE, UDP, Testbed
from lab.network.topology import Cni
from lab.paths import LabError

STEADY_S: Final = 1.0
"""A run begins when no new connection has failed for this long."""
ACCEPTED: Final = "accepted by the dead node"
IN_PROGRESS: Final = "request in progress"
OTHER: Final = "other"


class Result(msgspec.Struct, frozen=True):
    """One Service in one run. Times are seconds after the fault; `failed_at` has the start of each failed connection."""

    product: str
    scenario: str
    target: str
    load: float
    recovered: bool
    moved_s: float | None
    broken: int
    failed_at: list[float]
    proxy_mode: str = "iptables"
    longest_wait_s: float = 0
    """The longest wait on an open connection."""
    udp_moved: int | None = None
    """The flows to the Service's UDP twin that were answered by another Pod; None without a twin."""
    udp_silent: int = 0
    """How many of the UDP flows got no answer any more."""
    cpu_percents: tuple[int, int] = (0, 0)
    """The host's CPU time during the run: used, and stolen by the hypervisor."""
    errors: int = 0
    """The error pages on open connections."""
    breaks: dict[str, int] = {}
    """The broken connections by cause. Only a scenario with a role has this and the next two."""
    marked_s: float | None = None
    """When a speaker had marked the victim's Pods."""
    dropped_s: float | None = None
    """When the announcing node's Traefik had dropped the victim's Pod."""
    cni: Cni = Cni.BRIDGE
    policies: bool = False
    predicted: float | str | None = None
    """What `lbctl what-if` said before the fault: seconds, or a word such as `until_repair`. None if it was not asked."""

    @property
    def lost_s(self) -> float:
        """The total outage that would fail as many connections."""
        return len(self.failed_at) / RATE


def measure(bed: Testbed, product: str, name: str, proxy_mode: str) -> list[Result]:
    """Run a scenario once."""
    scenario = SCENARIOS[name]
    targets = [target for target in scenario.targets if target in bed.ips]
    moved_s: dict[str, float] = {}
    bed.role = scenario.role
    bed.named_victim = scenario.victim
    bed.wait_calm(unrestarted=name == "killed")
    with (
        bed.traffic(targets, clean_s=STEADY_S, timeout_s=scenario.timeout_s) as traffic,
        Connections(
            bed.cluster.topology, bed.asked(name for name in targets if name != DNS), open_s=scenario.timeout_s
        ) as held,
        udp_flows(bed, [name + UDP for name in targets if name + UDP in bed.ips]) as udp,
    ):
        predicted = what_if(bed, targets) if scenario.asks_what_if else {}
        held.confirm()
        udp.confirm()
        if scenario.role and bed.placement not in stacked.placements(bed.cluster, scenario.role):
            raise LabError(f"{bed.victim} lost the role {scenario.role.value} before the fault")
        backend = DeadBackend(bed, targets[0]) if scenario.role else None
        before, host, began = bed.entry_nodes(), HostLoad(), time.monotonic()
        with scenario.fault(bed) or nullcontext():
            applied = time.monotonic()
            while not _over(bed, scenario, traffic, held, applied, backend):
                for target, nodes in bed.entry_nodes().items():
                    if nodes and before[target] - nodes:
                        moved_s.setdefault(target, round(time.monotonic() - began, 1))
                if backend:
                    backend.poll()
                time.sleep(0.25)
            silent_since = time.monotonic() - CLEAN_S
            unanswered = {target: held.broken(target, silent_since=silent_since) for target in targets}
            udp_failures = {
                target: [flow.failure for flow in udp.broken(target + UDP, silent_since=silent_since)] for target in targets
            }
            return [
                Result(
                    product,
                    name,
                    target,
                    load=round(os.getloadavg()[0], 1),
                    recovered=has_recovered(traffic, target, applied, scenario.timeout_s),
                    moved_s=moved_s.get(target),
                    broken=len(unanswered[target]),
                    failed_at=[round(attempt.start - began, 2) for attempt in bed.client.failed(target, began)],
                    proxy_mode=proxy_mode,
                    longest_wait_s=round(held.longest_wait_s(target), 2),
                    udp_moved=udp_failures[target].count(MOVED) if target + UDP in bed.ips else None,
                    udp_silent=sum(failure != MOVED for failure in udp_failures[target]),
                    cpu_percents=host.percents(),
                    errors=sum(connection.error_pages for connection in held.of(target)),
                    breaks=causes(unanswered[target], bed.placement, bed.power_cut_at) if backend else {},
                    marked_s=backend.marked_s() if backend else None,
                    dropped_s=backend.dropped_s if backend else None,
                    cni=bed.cluster.topology.cni,
                    policies=bed.has_policies,
                    predicted=predicted.get(target),
                )
                for target in targets
            ]


def causes(unanswered: Sequence[Connection], placement: stacked.Placement, power_cut_at: float) -> dict[str, int]:
    """Count broken connections by cause: the dead node had accepted them, or may have had their request, or neither."""
    counts = dict.fromkeys((ACCEPTED, IN_PROGRESS, OTHER), 0)
    for request in unanswered:
        if placement.announcer == placement.victim and request.opened_at < power_cut_at:
            counts[ACCEPTED] += 1
        elif request.sent_at < power_cut_at:
            counts[IN_PROGRESS] += 1
        else:
            counts[OTHER] += 1
    return counts


def _over(
    bed: Testbed, scenario: Scenario, traffic: Traffic, held: Connections, applied: float, backend: DeadBackend | None
) -> bool:
    """Return whether the run may end: its limit has passed, or traffic is clean and a passing fault has left no trace."""
    now = time.monotonic()
    if now > applied + scenario.limit_s:
        return True
    if now < applied + scenario.watch_s or clean_for_s(traffic, applied, scenario.timeout_s) < CLEAN_S:
        return False
    if backend and backend.dropped_s is None:
        return False
    if scenario.lasting:
        return True
    if not bed.on_usual_nodes(traffic) or not bed.cluster.rolled_out("default"):
        return False
    returned = time.monotonic()  # An IP's return may just have reset the open connections, or begun to drop new ones.
    time.sleep(scenario.timeout_s + 0.5)
    return held.all_answered(since=returned) and clean_for_s(traffic, applied, scenario.timeout_s) >= CLEAN_S
