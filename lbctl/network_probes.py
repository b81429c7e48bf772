"""Has the speakers probe announced IPs: lbctl.analysis.doctor.probes plans and evaluates, lbctl.facts.probe_client sends."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass

from lbctl.analysis.doctor.framework import CheckResult
from lbctl.analysis.doctor.probes import (
    Omission,
    Probe,
    ProbeResult,
    accepted,
    connections,
    evaluate,
    plan,
    uncontested,
    untried_connections,
)
from lbctl.analysis.explain.service_causes import Cause, Label
from lbctl.analysis.findings import Finding
from lbctl.facts import api, probe_client
from lbctl.facts.model import Connection, Facts
from metallb_py.kube.client import KubeClient


@dataclass(frozen=True, slots=True)
class Probed:
    """The result of the probes, the IPs that no foreign host has, and the IPs that accepted a connection."""

    result: CheckResult
    uncontested: frozenset[str] = frozenset()
    accepted: frozenset[str] = frozenset()
    connections: tuple[Connection, ...] = ()
    untried: tuple[str, ...] = ()

    @property
    def causes(self) -> list[Cause]:
        """The findings of one Service's probes. Except for a conflict, they are warnings while another port of the IP works."""
        failures = [(self._label(finding), finding) for finding in self.result.findings]
        warnings = [(Label.WARNING, warning) for warning in self.result.warnings]
        return failures + warnings

    def _label(self, finding: Finding) -> Label:
        if finding.code == "LB071":
            return Label.CONFLICT
        another_port_works = any(finding.names(address) for address in self.accepted)
        return Label.WARNING if another_port_works else Label.BROKEN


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
    if evaluate(facts, probed).findings:  # An IP that moves during its probe looks broken.
        later = await api.read(client, lb_namespace=facts.lb_namespace, namespace=facts.partial.name)
    return conclude(facts, later, probed, left_out)


def conclude(
    facts: Facts, later: Facts, probed: Sequence[tuple[str, Probe, ProbeResult]], left_out: Sequence[Omission]
) -> Probed:
    """Evaluate the probes of the IPs that have not moved, according to the facts read after them. Pure."""
    changed = set()
    if later.layer2 is not None:
        changed = set(later.layer2) ^ set(facts.layer2 or ())
    changed_services = {announcement.service for announcement in changed}
    moved = changed_services & {probe.service for _, probe, _ in probed}
    probed = [(node, probe, result) for node, probe, result in probed if probe.service not in moved]
    left_out = [*left_out, *(Omission("its IP moved during the test", service) for service in sorted(moved))]
    result = evaluate(facts, probed, left_out)
    return Probed(result, uncontested(probed), accepted(probed), connections(probed), untried_connections(result, left_out))
