"""Judges the record of a sequential story by the first two sentences of the promise. recovery.py checks the third.

1. Planned work fails no new connection, and with traffic steering breaks no open one.
2. One fault costs at most the seconds in tests/support/losses/allowed_losses.py.

An *outage* is a series of failed requests to one Service. It lasts from the first to the last, even if others succeed in
between. The outages of a step are added up.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from lab.harness.traffic import INTERVAL_S
from tests.support.losses.allowed_losses import BAD_LINKS, NO_POD, Cell, Disruption, Traffic, limit_of
from tests.support.simulated_cluster import story
from tests.support.simulated_cluster.clients import GIVE_UP_S
from tests.support.simulated_cluster.outcome import Breach, Break, Failure, Finding, Outcome, Step, Violation

OUTAGE_GAP_S: Final = 3.0
"""After this time without a failure, an outage is over."""
_CUTS_NODE_OFF: Final = frozenset({Disruption.DEAD_LINK, Disruption.DEAD_SECOND_LINK, Disruption.ONE_WAY_LINK, *BAD_LINKS})
_NEVER_ALLOWED: Final = frozenset(
    {
        Breach.REDIRECTS_TO_OTHER,
        Breach.REDIRECTS_REUSED_IP,
        Breach.REDIRECTS_STRANGER,
    }
)
"""A speaker can avoid these alone, whatever the others believe."""


class Cost(NamedTuple):
    """For how long a step has made some traffic to a Service fail."""

    step: Step
    cell: Cell
    seconds: float
    first: Failure


def judge_steps(outcome: Outcome) -> Iterator[Finding]:
    for step, cell, seconds, first in costs(outcome):
        limit = limit_of(step.disruption, cell, step.length_s)
        limit_s = limit.seconds(cell, step.length_s)
        if seconds > limit_s:
            lost = f"{first.traffic} of {first.service} fail for {seconds:g} s ({first.loss})"
            detail = f"{lost}, and '{limit.name}' allows {limit_s:.1f} s"
            yield Finding(_symptom(step, cell, "requests fail"), detail, first.at, first.service, seconds)
    yield from _judge_breaks(outcome)
    yield from judge_violations(outcome)


def judge_violations(outcome: Outcome) -> Iterator[Finding]:
    """This also judges an overlapping story, which has no steps."""
    for violation in outcome.violations:
        if not _may_violate(violation, outcome.steps):
            symptom = f"invariant: {violation.breach.invariant}"
            yield Finding(symptom, violation.detail, violation.at, violation.service)


def _may_violate(violation: Violation, steps: Sequence[Step]) -> bool:
    if violation.breach in _NEVER_ALLOWED:
        return False
    if not steps:
        return True
    return violation.risk is not None and _may_break(violation.risk, _step_at(violation.at, steps))


def costs(outcome: Outcome) -> Iterator[Cost]:
    series: dict[tuple[Step, str, Traffic], list[Failure]] = defaultdict(list)
    for failure in outcome.failures:
        step = _step_at(failure.at, outcome.steps)
        if failure.servable_for_s > NO_POD.seconds(step.cells[failure.service], 0):
            series[step, failure.service, failure.traffic].append(failure)
    for (step, service, traffic), failures in series.items():
        seconds = sum(outage[-1].at - outage[0].at + INTERVAL_S for outage in _outages(failures))
        yield Cost(step, replace(step.cells[service], traffic=traffic), round(seconds, 1), failures[0])


def _outages(failures: Sequence[Failure]) -> list[list[Failure]]:
    outages: list[list[Failure]] = []
    for failure in failures:
        if not outages or failure.at - outages[-1][-1].at > OUTAGE_GAP_S:
            outages.append([])
        outages[-1].append(failure)
    return outages


def _step_at(time: float, steps: Sequence[Step]) -> Step:
    """What happens at the very end of a step, when the idle connections are used again, still belongs to it."""
    return next((step for step in reversed(steps) if step.began_at < time), steps[0])


def _judge_breaks(outcome: Outcome) -> Iterator[Finding]:
    forbidden: dict[tuple[str, str], list[Break]] = defaultdict(list)
    for broken in outcome.breaks:
        step = _step_at(broken.at, outcome.steps)
        if not _may_break(broken, step):
            symptom = _symptom(step, step.cells[broken.service], "connections break")
            forbidden[symptom, broken.service].append(broken)
    for (symptom, service), breaks in forbidden.items():
        first = breaks[0]
        detail = f"{len(breaks)} of {service}, first {first.protocol} through {first.node} ({first.loss})"
        yield Finding(symptom, detail, first.at, service, len(breaks))


def _may_break(broken: Break, step: Step) -> bool:
    """These are the conditions that the manual states for open connections."""
    cell = step.cells[broken.service]
    if not cell.is_steered or broken.redirect_ended:
        return True
    is_on_faulty_node = not {broken.node, broken.pod_node, broken.backend_node}.isdisjoint(step.event.node_names)
    if step.disruption in _CUTS_NODE_OFF and is_on_faulty_node:
        return True
    limit_s = limit_of(step.disruption, cell, step.length_s).seconds(cell, step.length_s)
    if broken.unservable_for_s is not None:  # As in costs(), such a period does not count against the step's limit.
        limit_s += NO_POD.seconds(cell, broken.unservable_for_s)
    if not broken.loss.resets and limit_s > GIVE_UP_S:  # It has waited no longer than new connections may fail.
        return True
    if broken.protocol == "udp" and broken.node in step.unreliable:
        return True
    match step.event:
        case story.TogglePolicy():
            return broken.protocol == "udp" and broken.node != broken.pod_node
    return False


def _symptom(step: Step, cell: Cell, loss: str) -> str:
    protocol = "layer 2" if cell.mode.peer is None else "BGP"
    return f"{step.disruption}: {protocol} {loss}"
