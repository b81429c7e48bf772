"""Has the speakers probe announced IPs: lbctl.analysis.doctor.probes plans and evaluates, lbctl.facts.probe_client sends."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass

from config.model import IPAddress
from lbctl.analysis.doctor.framework import CheckResult
from lbctl.analysis.doctor.probes import (
    Answers,
    Omission,
    Probe,
    ProbeResult,
    accepted,
    connections,
    evaluate,
    judge,
    plan,
    uncontested,
    untried_connections,
)
from lbctl.analysis.explain.service_causes import Cause, Label
from lbctl.analysis.findings import Finding, by_severity
from lbctl.facts import api, probe_client
from lbctl.facts.model import Connection, Facts
from metallb_py.kube.client import KubeClient


@dataclass(frozen=True, slots=True)
class Probed:
    """Doctor's `result`, and what the probes add to the Facts. The last three fields are for `lbctl explain`."""

    result: CheckResult
    uncontested: frozenset[str]
    connected: frozenset[IPAddress]
    causes: Sequence[Cause]
    connections: tuple[Connection, ...]
    untried: tuple[str, ...]


async def run(client: KubeClient, facts: Facts, only: str | None = None) -> Probed:
    """Probe the IPs of all Services, or `only` those of one."""
    connected = await probe_client.connect(client, facts)
    if isinstance(connected, str):
        return conclude(facts, facts, (), [Omission(connected)])
    facts, senders = connected
    wanted = plan(facts, sorted(senders.keys() - facts.silent), only)

    async def on(node: str, probes: Sequence[Probe]) -> list[tuple[str, Probe, ProbeResult]] | str:
        targets = [(probe.address, probe.port, probe.connections) for probe in probes]
        replies = await probe_client.probe(node, senders[node], targets)
        if isinstance(replies, str):
            return replies
        return [(node, probe, reply) for probe, reply in zip(probes, replies, strict=True)]

    by_node = await asyncio.gather(*(on(node, probes) for node, probes in wanted.probes.items()))
    probed: list[tuple[str, Probe, ProbeResult]] = []
    left_out = list(wanted.left_out)
    for results_or_failure in by_node:
        if isinstance(results_or_failure, str):
            left_out.append(Omission(results_or_failure))
        else:
            probed += results_or_failure
    later = facts
    if evaluate(facts, probed).findings:  # Read again, because an IP that moves during its probe looks broken.
        later = await api.read(client, lb_namespace=facts.lb_namespace, namespace=facts.partial.name)
    return conclude(facts, later, probed, left_out)


def conclude(facts: Facts, later: Facts, probed: Answers, left_out: Sequence[Omission]) -> Probed:
    """Evaluate the probes of the IPs that have not moved, according to the facts read after them. Pure."""
    changed = set()
    if later.layer2 is not None:
        changed = set(later.layer2) ^ set(facts.layer2 or ())
    changed_services = {announcement.service for announcement in changed}
    moved = changed_services & {probe.service for _, probe, _ in probed}
    probed = [(node, probe, result) for node, probe, result in probed if probe.service not in moved]
    left_out = [*left_out, *(Omission("its IP moved during the test", service) for service in sorted(moved))]
    findings, inconclusive = judge(facts, probed)
    failures, warnings = by_severity(finding for _, finding in findings)
    connected = frozenset(accepted(probed))
    causes = [(_label(finding, connected), finding) for finding in (*failures, *warnings)]
    untried = untried_connections(facts, probed, [*left_out, *dict.fromkeys(inconclusive)])
    return Probed(evaluate(facts, probed, left_out), uncontested(probed), connected, causes, connections(probed), untried)


def _label(finding: Finding, working: frozenset[IPAddress]) -> Label:
    """Except for a conflict, a failure is only a warning while another port of the IP works."""
    if finding.advisory:
        return Label.WARNING
    if finding.code == "LB071":
        return Label.CONFLICT
    return Label.BROKEN if finding.ips.isdisjoint(working) else Label.WARNING
