"""Finds out which failover features would work if a node died now. It reuses the checks of `lbctl doctor`."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final

from lbctl.analysis.daemons import fast_failover, steering
from lbctl.analysis.daemons.members import non_members
from lbctl.analysis.outages import limits
from lbctl.analysis.outages.limits import Cause, Weakness
from lbctl.facts.model import Facts
from speaker.decide.failover_scope import Scope

_FAST_PROFILES: Final = frozenset({"subsecond", "ring"})
_INSTALL: Final = "Use the recommended install (docs/how-to/recommended-install.md)."
_REPAIR: Final = "Repair the feature that does not work; `lbctl doctor` says how."
_USUAL_TIMINGS: Final = "Run memberlist with its default timings, the profile auto."


@dataclass(frozen=True, slots=True)
class Features:
    """The speed of failure detection, and what keeps each feature from working; None if nothing does."""

    detection: Cause
    slow_election: Cause | None
    """Set if layer 2 elections take longer than the manual's limits assume."""
    no_avoidance: Weakness | None
    """For traffic steering's redirects of external IPs."""
    no_pod_redirects: Weakness | None
    no_cluster_ip_redirects: Weakness | None
    no_marks: Weakness | None
    """For fast failover, which sets Pods to not ready."""
    narrow_scope: Weakness | None
    """Set if fast failover covers only LoadBalancer Services."""
    steers: bool
    """Whether traffic steering is turned on."""
    unverified: tuple[str, ...]
    """What is assumed to work, without evidence."""


def features_of(facts: Facts) -> Features:
    """Return what the speakers' flags and reports say."""
    failover_check = fast_failover.check(facts)
    failover_findings = failover_check if isinstance(failover_check, list) else []
    by_code = {finding.code: _not_working("fast failover", finding.code) for finding in failover_findings}
    probes_blocked = by_code.get("LB083")
    forbidden = by_code.get("LB084")
    no_majority = None
    if "LB085" in by_code:
        no_majority = Weakness("fast failover has no majority (LB085)", "Run working speakers on at least three nodes.")

    failover_off = Weakness("fast failover is off", _INSTALL) if isinstance(failover_check, str) else None
    steers = isinstance(steering.check(facts), list)
    steering_off = failover_off or Weakness("traffic steering is off", _INSTALL)
    no_steering = _avoidance_problem(facts) if steers else steering_off
    no_avoidance = no_steering or probes_blocked
    no_pod_redirects = failover_off or no_avoidance or forbidden
    return Features(
        detection=_detection(facts, failover_off or no_avoidance),
        slow_election=_slow_election(facts),
        no_avoidance=no_avoidance,
        no_pod_redirects=no_pod_redirects,
        no_cluster_ip_redirects=no_pod_redirects or no_majority or _cluster_ip_problem(facts),
        no_marks=failover_off or probes_blocked or forbidden or no_majority,
        narrow_scope=_narrow_scope(facts),
        steers=steers,
        unverified=_unverified(facts, failover_is_known=failover_check is not None),
    )


def _not_working(feature: str, code: str) -> Weakness:
    return Weakness(f"{feature} is on but does not work ({code})", _REPAIR)


def _avoidance_problem(facts: Facts) -> Weakness | None:
    reports = facts.sections(lambda status: status.steering)
    fails = any(report.problem and report.avoidance_problem != "" for report in reports.values())
    if fails or steering.turned_off(facts) or non_members(reports, facts):
        return _not_working("traffic steering", "LB076")
    return None


def _cluster_ip_problem(facts: Facts) -> Weakness | None:
    for node, report in facts.sections(lambda status: status.steering).items():
        if report.cluster_ip_problem is None:
            return Weakness(f"the speaker on {node} is too old to redirect cluster IPs", "Upgrade metallb-py.")
        if report.cluster_ip_problem:
            remedy = "Let the speakers redirect cluster IPs (docs/development/steering.md#cluster-ips)."
            return Weakness(f"on {node}, {report.cluster_ip_problem}", remedy)
    return None


def _detection(facts: Facts, weakness: Weakness | None) -> Cause:
    if weakness is not None:
        return weakness.costs(limits.PATIENT_DETECTION)
    reports = facts.sections(lambda status: status.gossip)
    for node, gossip in reports.items():
        if gossip.patience_requested:
            return Cause(limits.PATIENT_DETECTION, f"on {node}, {gossip.patience_requested}", _REPAIR)
    for node, gossip in reports.items():
        if gossip.profile_configured not in _FAST_PROFILES:
            return Cause(limits.PATIENT_DETECTION, f"memberlist has slow timings on {node}", _USUAL_TIMINGS)
        if gossip.profile not in _FAST_PROFILES:
            return Cause(limits.PATIENT_DETECTION, f"memberlist has slowed down on {node}, as after a restart or packet loss")
    return Cause(limits.FAST_DETECTION)


def _slow_election(facts: Facts) -> Cause | None:
    reports = facts.sections(lambda status: status.gossip).values()
    if any(gossip.members is None for gossip in reports):
        return Cause(limits.UNKNOWN, "memberlist is off", _USUAL_TIMINGS)
    profiles = {gossip.profile for gossip in reports}
    if "" in profiles:
        return Cause(limits.UNKNOWN, "memberlist has custom timings", _USUAL_TIMINGS)
    if "compat" in profiles:
        outage = limits.up_to(compat_detection_s(len(reports)) + limits.MARGIN_S)
        return Cause(outage, "memberlist has the profile compat", _USUAL_TIMINGS)
    return None


def compat_detection_s(member_count: int) -> float:
    """Return the worst-case detection time of the profile compat, which has the fixed timings of hashicorp/memberlist.

    lbctl also runs where memberlist cannot be imported, so a test compares this with its detection_time_max_s().
    """
    until_probed_s = max(1, 2 * member_count - 3)
    failed_probe_s = 8
    suspicion_s = 4 * max(1, math.log10(member_count))
    awaits_confirmations = member_count > 3
    if awaits_confirmations:
        suspicion_s *= 6
    return until_probed_s + failed_probe_s + suspicion_s


def _narrow_scope(facts: Facts) -> Weakness | None:
    if all(pod.argument("fast-failover-scope") == Scope.ALL for pod in facts.daemons_of("speaker")):
        return None
    return Weakness("fast failover covers only LoadBalancer Services", _INSTALL)


def _unverified(facts: Facts, *, failover_is_known: bool) -> tuple[str, ...]:
    reporting = facts.sections(lambda status: status.gossip)
    expected = {pod.node for pod in facts.daemons_of("speaker") if pod.ready}
    if not reporting or expected - reporting.keys():
        return ("not all speakers could be queried, so their features and BGP sessions are assumed to work",)
    if not failover_is_known:
        return ("fast failover has not tested itself yet, and is assumed to work",)
    return ()
