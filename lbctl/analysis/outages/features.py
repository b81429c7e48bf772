"""Finds out which failover features would work if a node died now. It builds on availability.py, as `lbctl doctor` does."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final

from lbctl.analysis.daemons import fast_failover, steering
from lbctl.analysis.outages import limits
from lbctl.analysis.outages.availability import Availability, Feature, availability
from lbctl.analysis.outages.limits import Cause, Weakness
from lbctl.facts.model import Facts
from speaker.decide.failover_scope import Scope

_FAST_PROFILES: Final = frozenset({"subsecond", "ring"})
_PAGE: Final = "docs/how-to/failover-and-steering.md"
_NO_PERMISSIONS: Final = Weakness(
    "fast failover and traffic steering are off",
    "Grant the speakers their default permissions (docs/how-to/least-privilege.md#the-basic-install).",
)
_NO_FAILOVER: Final = Weakness("fast failover is off", f"Turn it on, which needs Kubernetes 1.30 ({_PAGE}#fast-failover).")
_NO_STEERING: Final = Weakness("traffic steering is off", f"Turn it on ({_PAGE}#traffic-steering).")
_NARROW_SCOPE: Final = Weakness(
    "fast failover covers only LoadBalancer Services", f"Give it the scope All, which is the default ({_PAGE}#choose-the-pods)."
)
_REPAIR: Final = "Repair the feature that does not work; `lbctl doctor` says how."
_USUAL_TIMINGS: Final = "Run memberlist with its default timings, the profile auto."


@dataclass(frozen=True, slots=True)
class Features:
    """The speed of failure detection, and what keeps each feature from working; None if nothing does."""

    detection: Cause
    no_avoidance: Weakness | None
    """For traffic steering's redirects of external IPs."""
    no_pod_redirects: Weakness | None
    no_cluster_ip_redirects: Weakness | None
    no_marks: Weakness | None
    """For fast failover, which sets Pods to not ready."""
    steers: bool
    """Whether connection forwarding is turned on."""
    slow_election: Cause | None = None
    """Set if layer 2 elections take longer than the manual's limits assume."""
    no_takeover: Cause | None = None
    """Set if every node serves on an IP of its own."""
    narrow_scope: Weakness | None = None
    """Set if fast failover covers only LoadBalancer Services."""
    unverified: tuple[str, ...] = ()
    """What is assumed to work, without evidence."""
    lacks_kube_proxy: bool = False
    """Whether another proxy replaces it, which may keep open connections on a dead node's Pods."""


def features_of(facts: Facts) -> Features:
    """Return what the speakers' flags and reports say."""
    answer = availability(facts)
    no_avoidance = _weakness(answer, Feature.EXTERNAL_IP_REDIRECTS)
    no_marks = _weakness(answer, Feature.MARKS)
    has_failover = Feature.MARKS in answer.turned_on
    return Features(
        detection=_detection(facts, no_avoidance if has_failover else no_marks),
        slow_election=_slow_election(facts),
        no_avoidance=no_avoidance,
        no_pod_redirects=_weakness(answer, Feature.POD_IP_REDIRECTS),
        no_cluster_ip_redirects=_weakness(answer, Feature.CLUSTER_IP_REDIRECTS),
        no_marks=no_marks,
        narrow_scope=_narrow_scope(facts),
        steers=Feature.FORWARDING in answer.turned_on,
        unverified=_unverified(facts, failover_is_known=fast_failover.check(facts) is not None),
        lacks_kube_proxy=any(obstacle.summary == steering.NEEDS_KUBE_PROXY for obstacle in answer.obstacles),
    )


def _weakness(answer: Availability, feature: Feature) -> Weakness | None:
    """Return the first reason why a feature does not work; None if it works."""
    if not answer.turned_on:
        return _NO_PERMISSIONS
    if feature not in answer.turned_on:
        return _NO_STEERING if Feature.MARKS in answer.turned_on else _NO_FAILOVER
    for obstacle in answer.obstacles_to(feature):
        finding = obstacle.finding
        needs_full_reason = finding.code == "LB076" and not finding.advice
        return Weakness(f"{obstacle.summary} ({finding.code})", _REPAIR if needs_full_reason else finding.remedy)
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
    return _NARROW_SCOPE


def _unverified(facts: Facts, *, failover_is_known: bool) -> tuple[str, ...]:
    reporting = facts.sections(lambda status: status.gossip)
    expected = {pod.node for pod in facts.daemons_of("speaker") if pod.ready}
    if not reporting or expected - reporting.keys():
        return ("not all speakers could be queried, so their features and BGP sessions are assumed to work",)
    if not failover_is_known:
        return ("fast failover has not tested itself yet, and is assumed to work",)
    return ()
