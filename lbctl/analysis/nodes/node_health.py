"""Evaluates the speakers' reports on the health of nodes, for `lbctl members`, `explain`, `status` and `doctor`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import lru_cache

from config.model import NodeName
from config.text import join_limited
from lbctl.analysis.findings import Finding
from lbctl.analysis.nodes import node_paths
from lbctl.facts.model import Facts
from lbctl.grouping import grouped
from metallb_py.status.health import ImpairmentStatus
from speaker.decide.health import IGNORED, UNRELIABLE_LINK, Check, Fault, Health, NodeHealth
from speaker.decide.reason import Reason
from speaker.health import status
from speaker.health.forwarding_check.path import ForwardingCheckState
from speaker.health.link.impairments import ImpairmentKind

_INTENDED = frozenset({Check.NODE_DRAINING, Check.NO_INTERFACE})
"""Failed checks that may be intentional."""
_CODES: Mapping[str, str] = {ImpairmentKind.SPEAKER_STARVED: "LB181"}
"""The codes of the impairments that are not about the node's link."""


@lru_cache(maxsize=2)
def health(facts: Facts) -> Health:
    """Return the health of the nodes, from the speaker that sees most members; empty if elections ignore it."""
    views = facts.sections(lambda speaker: speaker.health)
    view = max(views.values(), key=len, default=None)
    return status.read_section(view) if view else IGNORED


def problems(node: NodeHealth) -> list[Fault]:
    """Return the failed checks that need attention."""
    lasting = [fault for fault in node.faults if not fault.is_over]
    return [fault for fault in lasting if fault.check not in _INTENDED]


@lru_cache(maxsize=2)
def unverified(facts: Facts) -> Mapping[str, str]:
    """Return why it is unknown whether a node forwards, for each node without a passing probe in some network.

    A node without traffic steering gets no probes, so none is missing there.
    """
    reports = facts.sections(lambda speaker: speaker.probes).values()
    paths = grouped((path.node, path) for probes in reports for path in probes.paths)
    reasons: dict[str, str] = {}
    for name in health(facts):
        own = paths.get(name, [])
        tested = {path.network for path in own if path.state != ForwardingCheckState.UNTESTED}
        passing = {path.network for path in own if path.passes}
        if failing := sorted(tested - passing):
            reasons[name] = f"forwarding checks for {', '.join(failing)} get no usable reply"
        elif guard_problem := _guard_problem(name, facts):
            reasons[name] = f"it gets no forwarding checks, because its speaker {guard_problem}"
        elif not passing and guard_problem is not None:
            reasons[name] = "no Service suits forwarding checks yet" if own else "no other speaker reports forwarding checks"
    return reasons


@lru_cache(maxsize=2)
def forwarding(facts: Facts) -> frozenset[str]:
    """Return the nodes without a fault through which the forwarding checks pass."""
    faultless = [name for name, node in health(facts).items() if not node.faults and name not in unverified(facts)]
    return frozenset(name for name in faultless if _guard_problem(name, facts) is not None)


def _guard_problem(name: str, facts: Facts) -> str | None:
    """Return why a node gets no forwarding checks; empty if no reason is known, and None if it has no traffic steering."""
    probes = facts.speaker(name).probes
    return "" if probes is None else probes.guard_problem


def not_checked(facts: Facts) -> list[str]:
    """Return a message for the nodes that may announce, and of which it is unknown whether they forward or are impaired."""
    bystanders = set()
    for world in facts.sections(lambda speaker: speaker.world).values():
        bystanders |= {name for name, node in world.nodes.items() if not node.candidate}
    names_by_reason: dict[str, list[str]] = {}
    for name, why in sorted(unverified(facts).items()):
        if name not in bystanders and not problems(health(facts)[NodeName(name)]):
            names_by_reason.setdefault(why, []).append(name)
    messages = [f"forwarding on {join_limited(names, 5)}: {why}" for why, names in names_by_reason.items()]
    return messages + facts.unreported("link quality", lambda speaker: speaker.impairments)


def summary(name: str, facts: Facts) -> str:
    """Return a node's health for a table. It is OK only while probes pass through it, or are turned off."""
    node = health(facts).get(NodeName(name))
    if node is None:
        return "unknown"
    states = set()
    for fault in node.faults:
        states.add("recovering" if fault.is_over else fault.reason)
    states.update(_impairments(name, facts))
    words = sorted(states)
    if words:
        return ", ".join(words)
    may_be_impaired = name in facts.speakers and facts.speakers[name].impairments is None
    return "unknown" if may_be_impaired or name in unverified(facts) else "OK"


@dataclass(frozen=True, slots=True)
class Delay:
    """A node's preempt delay. `seconds_left` is None unless its own speaker reports that."""

    state: str
    seconds_left: int | None


def preempt_delay(name: str, facts: Facts) -> Delay | None:
    """Return the node's wait before it takes IPs back, which is no fault; None if it does not wait."""
    node = health(facts).get(NodeName(name))
    if node is None or node.preempt_delay is None:
        return None
    own_view = facts.speaker(name).health or {}
    own = own_view[name].preempt_delay if name in own_view else None
    return Delay(node.preempt_delay.state.name.lower(), None if own is None else own.seconds_left)


def _impairments(name: str, facts: Facts) -> Mapping[str, ImpairmentStatus]:
    """Return what a node's own speaker reports, by kind."""
    return facts.speaker(name).impairments or {}


@lru_cache(maxsize=2)
def with_bad_link(facts: Facts) -> frozenset[str]:
    """Return the nodes whose link flaps or loses packets. Such a node's own speaker may not have responded."""
    ranked_last = [name for name, node in health(facts).items() if UNRELIABLE_LINK in node.faults]
    reporting = [name for name in facts.speakers if _impairments(name, facts).keys() - _CODES.keys()]
    return frozenset(ranked_last).union(reporting)


def findings(facts: Facts) -> Iterator[Finding]:
    """Yield the findings about each unhealthy or impaired node."""
    for name, node in health(facts).items():
        failed_checks = problems(node)
        for kind, impairment in _impairments(name, facts).items():
            code = _CODES.get(kind, "LB180")
            text = f"Node {name}: {impairment.detail}."
            yield Finding(code, text, impairment.remedy, advisory=not impairment.ranks_last).seen_at(name, kind)
            if impairment.ranks_last:  # Name it only once.
                failed_checks = [check for check in failed_checks if check != UNRELIABLE_LINK]
        if failed_checks:
            cause = "; ".join(map(str, failed_checks))
            finding = Finding("LB075", f"Node {name} is unhealthy: {cause}.").seen_at(name, cause)
            yield _with_obstacle(finding, name, facts)


def _with_obstacle(finding: Finding, name: str, facts: Facts) -> Finding:
    """Add the route or bridge that explains why a node does not forward."""
    checks = {fault.check for fault in health(facts)[NodeName(name)].faults}
    obstacle = node_paths.of_node(name, facts) if Check.NOT_FORWARDING in checks else None
    if obstacle is None:
        return finding
    return Finding(finding.code, f"{finding.text} Cause: {obstacle.text} ({obstacle.code}).", obstacle.remedy, ips=obstacle.ips)


def service_notes(key: str, facts: Facts) -> Mapping[str, str]:
    """Return, by node, how its health affects a Service."""
    notes: dict[str, str] = {}
    elections = facts.elections(key)
    for name, node in health(facts).items():
        decision = elections.get(name)
        if decision is not None and decision.reason == Reason.NODE_UNHEALTHY:
            notes[name] = f"ranked last: {decision.own_faults}"
        elif node.faults:
            notes[name] = "; ".join(map(str, node.faults))
        elif delay := preempt_delay(name, facts):
            notes[name] = f"in its {node.preempt_delay}"
            if delay.seconds_left is not None:
                notes[name] += f", {delay.seconds_left} s left"
    return notes
