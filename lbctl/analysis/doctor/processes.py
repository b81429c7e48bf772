"""Checks the running daemons: their Pods, memberlist, health, sessions and watches. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from lbctl.analysis import findings as general
from lbctl.analysis.bgp import peers
from lbctl.analysis.daemons import causes
from lbctl.analysis.doctor.framework import CheckOutput
from lbctl.analysis.findings import Finding
from lbctl.analysis.nodes import node_health
from lbctl.facts.model import Event, Facts

_REFUSED: Final = "Kubernetes refuses to create Pods, so fix LB056 first."


def check_pods(facts: Facts) -> CheckOutput:
    """Find controller and speaker Pods that are missing or not ready."""
    if facts.daemons is None:
        return None
    advice = (
        "If it should announce, match the speaker DaemonSet's tolerations and nodeSelector to that node's taints and labels."
    )
    missing = (
        Finding("LB054", f"node {node} has no speaker Pod", advice, advisory=True).on(node).seen_at(node, "no Pod")
        for node in _without_speaker(facts)
    )
    findings = [*causes.pod_findings(facts), *missing]
    if not check_admission(facts):
        return findings
    return [replace(finding, advice=_REFUSED) if finding.code in {"LB050", "LB054"} else finding for finding in findings]


def _without_speaker(facts: Facts) -> Iterator[str]:
    """Yield the Linux nodes that have no speaker Pod while others do."""
    with_speaker = {speaker.home for speaker in facts.daemons_of("speaker")}
    for node in facts.nodes or ():
        labels = node.metadata.labels or {}
        system = labels.get("kubernetes.io/os", "linux")
        if with_speaker and system == "linux" and node.metadata.name not in with_speaker:
            yield node.metadata.name


def check_admission(facts: Facts) -> CheckOutput:
    """Find Pods that Kubernetes refuses to create."""
    if facts.events is None or facts.daemons is None:
        return None
    missing = {
        "ReplicaSet": not facts.daemons_of("controller"),
        "DaemonSet": not facts.daemons_of("speaker") or any(_without_speaker(facts)),
    }
    owners = tuple(f"{kind} {facts.lb_namespace}/" for kind, lacks_pod in missing.items() if lacks_pod)
    last_attempts = {}
    for event in facts.events:
        if event.reason in {"FailedCreate", "SuccessfulCreate"} and event.object.startswith(owners):
            last_attempts[event.object] = event
    return [_refusal(event) for event in last_attempts.values() if event.reason == "FailedCreate"]


def _refusal(event: Event) -> Finding:
    if "PodSecurity" in event.note:
        return Finding("LB056", event.note)  # The code's own remedy is for this case.
    return Finding("LB056", event.note, "Change the quota, admission webhook or policy that the message names.")


def _all_queried(facts: Facts) -> bool:
    running = {speaker.node for speaker in facts.daemons_of("speaker")}
    return bool(facts.speakers) and running <= facts.speakers.keys()


def check_memberlist(facts: Facts) -> CheckOutput:
    """Find speakers outside the memberlist cluster."""
    reports = facts.sections(lambda status: status.gossip)
    all_report = reports.keys() == facts.speakers.keys()
    views = [report.members for report in reports.values()]
    none_gossips = all_report and all(view is None for view in views)
    if views and none_gossips and not general.key_mismatches(facts.statuses):
        return "memberlist is disabled"
    if findings := causes.memberlist_findings(facts):
        return findings
    complete = _all_queried(facts) and all_report and all(views)
    return [] if complete else None


def check_health(facts: Facts) -> CheckOutput:
    """Find unhealthy and impaired nodes."""
    if not facts.sections(lambda status: status.health):
        return None
    if not node_health.health(facts):
        return "node health checks are disabled, or not supported by all speakers"
    return node_health.findings(facts)


def check_sessions(facts: Facts) -> CheckOutput:
    """Find BGP and BFD sessions that are down, or unreliable."""
    warnings = list(peers.warnings(facts))
    if findings := list(peers.findings(facts)):
        return findings + warnings
    if not peers.all_known(facts):
        return None
    return warnings if peers.all_sessions(facts) else "no BGP sessions to check"


def check_watches(facts: Facts) -> CheckOutput:
    """Find daemons whose caches may be stale."""
    findings = list(general.stale_cache_findings(facts.statuses))
    all_report = all(status.stale_views is not None for status in facts.statuses)
    if findings or (_all_queried(facts) and all_report):
        return findings
    return None
