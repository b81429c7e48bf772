"""Adds to a Service's explanation those findings of `lbctl doctor` and those Warnings that concern it. Pure.

Overviews list such a finding once instead of under every Service.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import islice
from typing import Final

from config.codes import CODES, Symptom
from controller import observe
from controller.decide.decision import deprecation_events, invalid_retention_event
from controller.decide.warning_events import unknown_annotation_event
from lbctl.analysis.bgp import bgp_reason
from lbctl.analysis.doctor import checks
from lbctl.analysis.explain.explanation import Explanation, Step, with_causes
from lbctl.analysis.explain.service_causes import SHOWN_MAX, Cause, Label
from lbctl.analysis.findings import Finding
from lbctl.analysis.nodes import node_paths
from lbctl.analysis.services import endpoints, network_policies, pod_ports
from lbctl.analysis.services.announcements import announcers, condition
from lbctl.facts.model import Facts

_ABOUT_ITS_NODES: Final = frozenset({"LB036", "LB041", "LB044"})
"""Findings whose cause may lie with the speakers that announce the Service, or are elected for it."""
_ABOUT_ANY_NODE: Final = frozenset({"LB031", "LB032", "LB033", "LB037"})
"""Findings whose cause may lie with any speaker."""
_PROXY_PROTOCOL: Final = re.compile(r"proxy-?protocol", re.IGNORECASE)


def with_related(explanation: Explanation, facts: Facts, probed: Iterable[Cause] = ()) -> Explanation:
    """Return the explanation with the causes from doctor's checks, and from the speakers' probes of this Service."""
    if explanation.reason in {"NOT_LOAD_BALANCER", "OTHER_CLASS", "DELETED"}:
        return explanation
    confirmed = []
    if explanation.announced_by:
        confirmed = [(label, _located(finding, explanation, facts)) for label, finding in probed]
    explanation = with_causes(explanation, [*_related(explanation, facts), *confirmed], facts)
    return with_warnings(replace(explanation, chain=(*explanation.chain, *_hints(explanation, facts))), facts)


def with_warnings(explanation: Explanation, facts: Facts) -> Explanation:
    """Return the explanation with the Warnings that still apply to its Service."""
    return replace(explanation, chain=(*explanation.chain, *_standing_warnings(explanation, facts)))


def _hints(explanation: Explanation, facts: Facts) -> Iterator[Step]:
    """Yield what fails some clients, but may be intended."""
    view = facts.service(explanation.service)
    if view is None or not explanation.announced:
        return
    addresses = observe.service(view).recorded.addresses
    notes = node_paths.notes(view.key, addresses, announcers(view.key, facts).nodes, facts)
    for note in islice(notes, SHOWN_MAX):
        if note not in explanation.sentence:
            yield Step("routes", note, "/status")
    for note in dict.fromkeys(network_policies.notes(view, facts)):
        if not any(note.startswith(cause) for cause in explanation.causes):
            yield Step("clients", note, "NetworkPolicy")
    annotations = view.metadata.annotations or {}
    for key, value in annotations.items():
        if _PROXY_PROTOCOL.search(key) and value.lower() not in {"", "false", "none"}:
            fact = f"{key} has no effect: metallb-py adds no PROXY protocol header"
            yield Step("annotation", fact, "Service")
            return


def _located(probed: Finding, explanation: Explanation, facts: Facts) -> Finding:
    """Narrow down a failed probe of a port by what is known about the Pods' side of it."""
    if not probed.port:
        return probed
    for finding in (*explanation.findings, *explanation.warnings):
        if finding.port == probed.port:
            return finding
    view = facts.service(explanation.service)
    if view is not None and (suspect := network_policies.source_filter(view, probed.port, facts)):
        return replace(suspect, advisory=probed.advisory)
    if not pod_ports.is_open(explanation.service, probed.port, facts):
        return probed
    advice = (
        "The Pods' port is open, so the fault lies before it. The guesses are the NetworkPolicies, kube-proxy and the "
        f"firewall on {explanation.announced_by}, and the Pod network (CNI) between the nodes. "
        "`lbctl probe` shows whether clients fail too."
    )
    return replace(probed, advice=advice)


def _standing_warnings(explanation: Explanation, facts: Facts) -> Iterator[Step]:
    """Yield the Warnings that still apply, unless the explanation has them.

    An Event may outlive its cause, or expire before it. So they are derived from the Service itself and its condition.
    """
    view = facts.service(explanation.service)
    if view is None:
        return
    service = observe.service(view)
    from_annotations = (unknown_annotation_event(service), invalid_retention_event(service))
    warnings = {event.reason: event.note for event in from_annotations if event is not None}
    if deprecated := deprecation_events(service):
        warnings[deprecated[0].reason] = "; ".join(event.note for event in deprecated)
    if refused := bgp_reason.refused_communities(view, facts):
        warnings["communityRefused"] = "; ".join(refused[:SHOWN_MAX])
    assigned = condition(view, observe.ADDRESS_ASSIGNED)
    for event in facts.about(view.key).events:
        if event.type == "Warning" and assigned is not None and event.note in assigned.message:
            warnings[event.reason] = event.note
    said = [explanation.sentence, *(step.fact for step in explanation.chain)]
    for reason, note in warnings.items():
        if not any(note in text for text in said):
            yield Step("Warning", f"{reason}: {note}", "Service")


def _related(explanation: Explanation, facts: Facts) -> Iterator[Cause]:
    failures = {finding.code for finding in explanation.findings}
    warned = {warning.code for warning in explanation.warnings}
    announcing = announcers(explanation.service, facts).nodes
    suspects = _suspects(explanation, facts)
    shown = Counter[str]()
    reported = [finding for result in checks.run_checks(facts) for finding in (*result.findings, *result.warnings)]
    for finding in dict.fromkeys(reported):
        if finding.code in failures or shown[finding.code] >= SHOWN_MAX:
            continue
        explains_missing_speaker = finding.explains(Symptom.SPEAKER_MISSING) and _concerns(finding, suspects)
        leads_to_failure = not failures.isdisjoint(CODES[finding.code].leads_to)
        if explains_missing_speaker or leads_to_failure:
            label = Label.GUESS if finding.code == "LB055" else Label.CAUSE
        elif finding.code not in warned and (finding.nodes & announcing or _puts_at_risk(finding, explanation)):
            label = Label.WARNING
        else:
            continue
        yield label, finding
        shown[finding.code] += 1


def _concerns(finding: Finding, suspects: frozenset[str] | None) -> bool:
    """Return whether a finding is about one of the suspects. One that names no nodes is about all."""
    if suspects is None:
        return True
    nodes = finding.nodes or suspects
    return bool(nodes & suspects)


def _suspects(explanation: Explanation, facts: Facts) -> frozenset[str] | None:
    """Return the nodes whose speakers may be why the Service fails; None for all."""
    key = explanation.service
    failures = {finding.code for finding in explanation.findings}
    if failures & _ABOUT_ANY_NODE:
        view = facts.service(key)
        if view is None or view.spec.external_traffic_policy != "Local" or "LB037" in failures:
            return None
        endpoint_nodes = frozenset(node for node in endpoints.ready_nodes(key, facts) if node)
        return endpoint_nodes or None
    if failures & _ABOUT_ITS_NODES:
        nodes = set(announcers(key, facts).layer2)
        nodes.update(election.winner for election in facts.elections(key).values() if election.winner)
        return frozenset(nodes) or None
    return frozenset()


def _puts_at_risk(finding: Finding, explanation: Explanation) -> bool:
    """Return whether a fault matters to a Service, whichever nodes announce it."""
    match finding.code:
        case "LB060":
            return explanation.announced_by is not None
        case "LB042" | "LB046" | "LB230":
            return bool(explanation.routers)
        case "LB063":
            return finding.pool == explanation.pool
        case _:
            return not finding.nodes and finding.explains(Symptom.WRONG_HOST)
