"""Summarizes the installation for `lbctl status` and the dashboard. It does no I/O.

`facts` is what lbctl could read from the cluster; there None means unknown. `explained` is the
result of explanations(): what `lbctl explain` would say about each Service.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from config.lb_class import serves
from config.text import join_limited
from lbctl.analysis.addresses.pools import PoolUsage, all_known, pools
from lbctl.analysis.bgp import peers
from lbctl.analysis.daemons import causes
from lbctl.analysis.doctor.checks import installation_findings
from lbctl.analysis.explain.explanation import Explanation, explain_each
from lbctl.analysis.findings import Finding, by_severity
from lbctl.analysis.planners.prediction import lb_class
from lbctl.analysis.repeats import merged_by_severity
from lbctl.facts.model import Facts
from metallb_py.status.controller import ControllerStatus
from speaker.decide.reason import Reason

_WAITS_OF_A_NEW_SPEAKER: Final = frozenset(
    {
        Reason.WAITING_FOR_MEMBERS,
        Reason.WAITING_FOR_KUBE_PROXY,
        Reason.WAITING_FOR_STEERING,
        Reason.LOST_ELECTION,
        Reason.WON_ELECTION,
    }
)
"""Why a starting speaker does not announce yet. The last two mean that it is elected already, but has yet to announce."""
Numbers = dict[str, int | None]


@dataclass(frozen=True, slots=True)
class Overview:
    """The state of an installation at a glance."""

    figures: dict[str, str]
    """The counts of daemons, Services, pools and BGP sessions."""
    findings: tuple[Finding, ...]
    """The problems that make the status FAIL."""
    pools: tuple[PoolUsage, ...]
    unknown: tuple[str, ...]
    """The things that could not be verified, and so could hide an outage."""
    read_failures: int
    warnings: tuple[Finding, ...]
    numbers: dict[str, Numbers | None]
    """The numbers in each of the figures; None if it is unknown."""

    @property
    def rows(self) -> dict[str, str]:
        """The figures under their titles. str.capitalize() would turn "BGP" into "Bgp"."""
        return {name[0].upper() + name[1:]: text for name, text in self.figures.items()}

    def without_repeats(self) -> Overview:
        """Return the overview with one finding for each cause."""
        failures, warnings = merged_by_severity(self.findings, self.warnings)
        return replace(self, findings=failures, warnings=warnings)

    @property
    def summary(self) -> tuple[str, str]:
        """The overall status and its message. It is OK only if everything was read."""
        if self.findings:
            return "FAIL", f"problems found: {len(self.findings)}"
        if self.unknown:
            return "UNKNOWN", f"could not verify {join_limited(self.unknown, 5)}"
        if self.warnings:
            return "WARN", f"only warnings: {len(self.warnings)}"
        if self.read_failures:
            return "WARN", "no problems found, but some data could not be read"
        return "OK", "no problems found in what the cluster reports; `lbctl probe` tests an IP from a client"


def explanations(facts: Facts) -> list[Explanation]:
    """Return the explanation of every Service that this installation serves."""
    return [_excused(explanation, facts) for explanation in explain_each(_served_services(facts), facts)]


def _excused(explanation: Explanation, facts: Facts) -> Explanation:
    """Make it a warning if a Service only waits: for conflict detection, or for a rollout to start its elected speaker."""
    elected = {election.winner for election in facts.elections(explanation.service).values()}
    waits_for_rollout = explanation.reason in _WAITS_OF_A_NEW_SPEAKER and not elected.isdisjoint(causes.in_rollout(facts))
    only_waits = waits_for_rollout or explanation.reason == Reason.ASKING_FIRST
    if explanation.announced or not only_waits:
        return explanation
    waits = [finding for finding in explanation.findings if finding.text == explanation.detail]
    others = tuple(finding for finding in explanation.findings if finding not in waits)
    return replace(explanation, findings=others, warnings=(*waits, *explanation.warnings))


def _served_services(facts: Facts) -> list[str]:
    """Return the keys of the LoadBalancer Services of this installation's class, without deleted ones."""
    # If the Services could not be listed, the daemons' /status may still name them all.
    known_only_from_daemons = facts.services is None and facts.has_all_services
    if known_only_from_daemons:
        reported: set[str] = set()
        for status in facts.statuses:
            if status.plan is not None:
                reported.update(status.plan.services)
        return sorted(reported)

    own_class = lb_class(facts)
    existing = [service for service in facts.visible_services if not service.metadata.deletion_timestamp]
    load_balancers = [service for service in existing if service.spec.type == "LoadBalancer"]
    return [service.key for service in load_balancers if serves(own_class, service.spec.load_balancer_class)]


def service_findings(explained: Sequence[Explanation]) -> list[Finding]:
    """Return the problems of Services."""
    findings = []
    for explanation in explained:
        findings += [finding.of_service(explanation.service) for finding in explanation.findings]
    return findings


def warnings(explained: Sequence[Explanation]) -> tuple[Finding, ...]:
    """Return the warnings about Services."""
    findings = []
    for explanation in explained:
        findings += [warning.of_service(explanation.service) for warning in explanation.warnings]
    return tuple(findings)


def unverified_services(facts: Facts, explained: Sequence[Explanation]) -> list[str]:
    """Return the Services that are neither known to be announced nor known to have a problem."""
    names = []
    if not facts.has_all_services:
        names.append("all Services")
    for explanation in explained:
        state_is_known = explanation.as_intended or bool(explanation.findings)
        if not state_is_known:
            names.append(f"Service {explanation.service}")
    return names


def unverified(facts: Facts, explained: Sequence[Explanation]) -> list[str]:
    """Return everything whose unknown state could hide an outage."""
    names = []
    # A daemon's /status makes up for Pods and pools that could not be listed.
    if not facts.statuses:
        if facts.daemons is None:
            names.append("the controller and speakers")
        if not all_known(pools(facts), facts):
            names.append("pools")
    if not peers.all_known(facts):
        names.append("BGP sessions")
    return names + unverified_services(facts, explained)


class _Count(NamedTuple):
    """A count for people, and its numbers for programs."""

    text: str
    numbers: Numbers | None


_UNKNOWN: Final = _Count(text="unknown", numbers=None)


def _daemon_count(facts: Facts, component: str) -> _Count:
    if facts.daemons is not None:
        pods = facts.daemons_of(component)
        ready = sum(pod.ready for pod in pods)
        total = len(pods)
        text = f"{ready}/{total} ready"
        if silent := sum(pod.ready and pod.node in facts.silent for pod in pods):
            text += f", but {silent} on a node whose speaker does not answer"
        return _Count(text=text, numbers={"total": total, "ready": ready})

    # The Pods could not be listed, so count the daemons whose /status was read.
    if component == "speaker":
        responding = len(facts.speakers)
    else:
        responding = sum(isinstance(status, ControllerStatus) for status in facts.statuses)
    if not responding:
        return _UNKNOWN
    numbers = {"total": None, "ready": None, "responding": responding}
    return _Count(text=f"{responding} responding", numbers=numbers)


def _service_count(facts: Facts, explained: Sequence[Explanation]) -> _Count:
    # `facts.partial` has the objects of one namespace, for a user who may not list all.
    if not facts.has_all_services and facts.partial.services is None:
        return _UNKNOWN
    total = len(explained)
    allocated = sum(1 for explanation in explained if explanation.addresses)
    announced = sum(1 for explanation in explained if explanation.announced)
    uncertain = sum(1 for explanation in explained if not explanation.certain)

    suffix = f"{announced} announced"
    if uncertain:
        suffix += f", {uncertain} unknown"
    if not facts.has_all_services:
        suffix += f" (namespace {facts.partial.name} only)"
    return _Count(
        text=f"{total} total, {allocated} with an external IP, {suffix}",
        numbers={"total": total, "assigned": allocated, "announced": announced, "unknown": uncertain},
    )


def _pool_count(facts: Facts, usages: Sequence[PoolUsage]) -> _Count:
    total = len(usages)
    if all_known(usages, facts):
        used = sum(usage.in_use for usage in usages if usage.in_use is not None)
        free = sum(usage.free for usage in usages if usage.free is not None)
        return _Count(
            text=f"{total} total, {used} {'IP' if used == 1 else 'IPs'} in use, {free} available",
            numbers={"total": total, "in_use": used, "free": free},
        )
    if usages:
        numbers = {"total": total, "in_use": None, "free": None}
        return _Count(text=f"{total} total, usage unknown", numbers=numbers)
    return _UNKNOWN


def _session_count(states: Sequence[bool | None]) -> _Count:
    """Count BGP sessions, each of which is up (True), down (False) or unknown (None)."""
    total = len(states)
    up = states.count(True)
    unknown = states.count(None)
    suffix = f", {unknown} unknown" if unknown else ""
    numbers: Numbers = {"total": total, "up": up, "unknown": unknown}
    return _Count(text=f"{up}/{total} established{suffix}", numbers=numbers)


def overview(facts: Facts, explained: Sequence[Explanation]) -> Overview:
    """Summarize the facts and the explanations of all Services."""
    usages = pools(facts)
    counts = {
        "controllers": _daemon_count(facts, "controller"),
        "speakers": _daemon_count(facts, "speaker"),
        "Services": _service_count(facts, explained),
        "pools": _pool_count(facts, usages),
    }
    session_states = [session.up for session in peers.all_sessions(facts)]
    if session_states:
        counts["BGP sessions"] = _session_count(session_states)

    installation_failures, installation_warnings = by_severity(installation_findings(facts))
    failures = [*installation_failures, *service_findings(explained)]
    distinct_failures = tuple(dict.fromkeys(failures))
    return Overview(
        figures={name: count.text for name, count in counts.items()},
        findings=distinct_failures,
        pools=tuple(usages),
        unknown=tuple(unverified(facts, explained)),
        read_failures=len(facts.read_failures),
        warnings=(*installation_warnings, *warnings(explained)),
        numbers={name: count.numbers for name, count in counts.items()},
    )
