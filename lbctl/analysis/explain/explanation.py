"""Explains a Service's external IP and announcement: a summary, the facts behind it, and findings. Pure.

Facts that could not be read are omitted; the others stay valid.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from config import codes
from config.lb_class import serves
from config.model import ServiceKey
from config.selectors import matches
from config.text import join_limited
from controller import observe
from controller.decide.announced import advertisements_of
from controller.decide.decision import Outcome
from controller.decide.reason import Reason
from controller.observe import ADDRESS_ASSIGNED, ANNOUNCED
from lbctl.analysis.advice import fitted
from lbctl.analysis.bgp import bgp_families, bgp_reason
from lbctl.analysis.bgp.bgp_reason import NOT_REPORTED, SESSION_DOWN
from lbctl.analysis.daemons import steering, writes
from lbctl.analysis.daemons.causes import no_controller
from lbctl.analysis.explain import service_causes
from lbctl.analysis.explain.service_causes import Cause, Label, Subject
from lbctl.analysis.findings import Finding, relayed, result_data
from lbctl.analysis.nodes import node_health
from lbctl.analysis.planners.prediction import compiled, lb_class, predict
from lbctl.analysis.planners.succession import Succession, succession_of
from lbctl.analysis.services import deletion, endpoints, reachability
from lbctl.analysis.services.announcements import Announcers, advertised, announcers, by_peer, condition, speaker_state
from lbctl.facts.model import Facts, labels_of, parse_ips, shown_addresses
from metallb_py.kube import objects
from metallb_py.status.controller import AllocationStatus
from metallb_py.status.layer2 import ElectionStatus
from speaker.decide.plan import Decision
from speaker.inputs.stores import POOL_ANNOTATIONS

SHARES: Final = "direct server return"
_ROUTINE: Final = frozenset({Reason.ASSIGNED, Reason.HOLDS_ADDRESS, Reason.HOLDS_FROM_BROKEN_POOL})
"""The controller's reasons whose message adds nothing to the IPs, the pool and the findings."""
_SOURCE_PORT: Final = re.compile(r":\d+(?=->)")
"""In Go's network errors, such as that of a failed pull. It differs in each attempt."""


@dataclass(frozen=True, slots=True)
class Step:
    """One fact behind an explanation, with its source."""

    what: str
    fact: str
    by: str
    restates_hop: bool = False
    """Whether a hop of the packet's path (hops.py) says the same. Only JSON then shows this step."""


@dataclass(frozen=True, slots=True)
class Explanation:
    """The explanation of one Service.

    `announced_by` is the layer 2 node; `routers` has the advertising nodes for each BGPPeer.
    """

    service: str
    addresses: tuple[str, ...]
    pool: str | None
    announced_by: str | None
    reason: str
    detail: str
    lead: str
    """The start of `sentence`: the Service's IPs, and who announces them or why nobody does."""
    routers: Mapping[str, Sequence[str]] = field(default_factory=dict)
    chain: tuple[Step, ...] = ()
    findings: tuple[Finding, ...] = ()
    certain: bool = True
    """False if too little could be read to know whether it is announced."""
    announced: bool = False
    warnings: tuple[Finding, ...] = ()
    """Possible problems that may be harmless, such as an IP outside the nodes' subnets."""
    broken: bool = False
    """Whether one of its IPs fails for clients, even if the Service is announced."""
    succession: Succession | None = None
    ip_remark: str = ""
    """Why it has its IPs, unless that is routine."""
    causes: Mapping[str, Label] = field(default_factory=dict)
    """The rest of `sentence`: each problem's message, with how it bears on the Service."""

    @property
    def sentence(self) -> str:
        """A summary for people."""
        causes = [f"{label}: {text.rstrip('.')}." for text, label in self.causes.items()]
        return " ".join([self.lead, *causes])

    def as_data(self) -> dict[str, object]:
        """Return the explanation for JSON and YAML output."""
        data = result_data(self)
        del data["lead"], data["succession"], data["ip_remark"], data["causes"]
        chain = [{"what": step.what, "fact": step.fact, "by": step.by} for step in self.chain]
        return data | {"sentence": self.sentence, "chain": chain}

    @property
    def as_intended(self) -> bool:
        """Whether it is announced, or its announcement is left to another program."""
        return self.announced or (self.certain and bool(self.addresses) and not self.findings)


@dataclass(frozen=True, slots=True)
class _Allocation:
    """A Service's IPs and pool, the controller's reason for them or for their absence, and the source (`by`)."""

    addresses: tuple[str, ...]
    pool: str | None
    reason: str = ""
    detail: str = ""
    by: str = ""

    def explained(self, key: str, reason: str, detail: str, lead: str) -> Explanation:
        """Return an explanation with these IPs, and without an announcer."""
        remark = "" if self.reason in _ROUTINE else self.detail
        return Explanation(key, self.addresses, self.pool, None, reason, detail, lead, ip_remark=remark)


def explain(key: str, facts: Facts) -> Explanation | None:
    """Return the explanation of a Service; None if it is unknown."""
    view = facts.service(key)
    report = facts.allocation(key)
    speakers = facts.elections(key)
    if view is None and report is None and not speakers:
        return None
    if view is not None and (deleted := deletion.finding(view)):
        explanation = _Allocation(shown_addresses(view), None).explained(
            key, "DELETED", deleted.text, f"{key}: {deleted.text}."
        )
        return replace(explanation, findings=(deleted,))
    if view is not None and (unmanaged := _unmanaged(key, view, facts)):
        return unmanaged
    any_speaker = next(iter(speakers.values()), None)
    address = _address(view, report, any_speaker)
    if not address.addresses:
        address = _why_no_address(key, address, facts)
        return _unannounced(key, address, f"{key} has no external IP: {address.detail}.", facts)
    announcing_nodes = announcers(key, facts)
    subject = Subject(key, view, parse_ips(address.addresses), announcing_nodes)
    if not announcing_nodes and not announcing_nodes.known:
        explanation = _unknown_announcers(key, address, announcing_nodes, facts)
    else:
        explanation = _with_address(subject, address, facts)
    explanation = replace(explanation, chain=_chain(key, view, address, announcing_nodes, facts))
    return with_causes(explanation, service_causes.find(subject, facts), facts)


def explain_each(keys: Iterable[str], facts: Facts) -> list[Explanation]:
    """Return the explanations of those Services that are known."""
    explanations = (explain(key, facts) for key in keys)
    return [explanation for explanation in explanations if explanation is not None]


def address_warnings(key: str, facts: Facts) -> Mapping[str, str]:
    """Return the controller's warnings about a Service's IPs by reason: from its /status, or else as predicted."""
    warnings: dict[str, str] = {}
    if report := facts.allocation(key):
        warnings.update(report.warnings)
    elif facts.has_all_config and (planned := predict(facts).allocated.get(ServiceKey(key))):
        warnings.update(planned.warnings)
    if Reason.OUTSIDE_NETWORKS in warnings and reachability.is_resolved_off_subnet(key, facts):
        del warnings[Reason.OUTSIDE_NETWORKS]
    return warnings


def _why_unannounced(key: str, announcing_nodes: Announcers, reason: str, detail: str, facts: Facts) -> tuple[str, str]:
    """Return the most telling reason and its message. `reason` and `detail` are those of the layer 2 election."""
    if reason == "NO_READY_ENDPOINT":  # For a Local Service, BGP would only say that one node has none.
        return reason, detail
    if reason == "NO_MATCHING_ADVERTISEMENT":  # A BGPAdvertisement may still select it.
        predicted = bgp_reason.predicted(key, facts)
        if predicted is not None:
            reason, detail = predicted
    if reported := bgp_reason.reported(key, facts):
        return reported
    if stale := _stale_status_reason(announcing_nodes, reason, facts):
        return stale
    return reason, detail


def with_causes(explanation: Explanation, added: Iterable[Cause], facts: Facts) -> Explanation:
    """Add causes to an explanation, and fit all its remedies to the Service."""
    causes = dict(explanation.causes)
    broken = explanation.broken
    findings = list(explanation.findings)
    warnings = list(explanation.warnings)
    for label, finding in added:
        if causes.get(finding.text) is Label.WARNING:
            causes[finding.text] = label  # A probe confirms a warning.
        if label is Label.WARNING:
            warnings.append(finding)
        else:
            findings.append(finding)
        harmful_conflict = label is Label.CONFLICT and finding.code != "LB091"  # A node that has the IP still forwards.
        if label is Label.BROKEN or harmful_conflict:
            broken = True
        repeats_detail = label is Label.CAUSE and explanation.detail and finding.text.endswith(explanation.detail)
        is_said = any(finding.text in said for said in (explanation.lead, *causes))
        if not is_said and not repeats_detail:
            causes[finding.text] = label
    view = facts.service(explanation.service)
    return replace(
        explanation,
        causes=causes,
        broken=broken,
        findings=tuple(fitted(finding, facts, view) for finding in dict.fromkeys(findings)),
        warnings=tuple(fitted(warning, facts, view) for warning in dict.fromkeys(warnings) if warning not in findings),
    )


def _unmanaged(key: str, view: objects.Service, facts: Facts) -> Explanation | None:
    wanted = view.spec.load_balancer_class
    controller_reports = facts.controller is not None and facts.controller.world is not None
    class_is_known = controller_reports or bool(facts.daemons)
    if view.spec.type != "LoadBalancer":
        reason = "NOT_LOAD_BALANCER"
        detail = f"spec.type is {view.spec.type}, and only LoadBalancer Services get an external IP"
    elif class_is_known and not serves(lb_class(facts), wanted):
        served = lb_class(facts) or "only Services without a class"
        reason = "OTHER_CLASS"
        detail = f"spec.loadBalancerClass is {wanted or 'not set'}, but this installation serves {served}"
    else:
        return None
    address = _Allocation(shown_addresses(view), None, reason, detail, by="Service")
    return _unannounced(key, address, f"{key} is not managed by this installation: {detail}.", facts)


def _address(view: objects.Service | None, report: AllocationStatus | None, speaker: ElectionStatus | None) -> _Allocation:
    """Combine the Service's addresses with the controller's reason, from /status or else from the Service's condition."""
    if view is None:
        return _reported_address(report, speaker)
    annotations = view.metadata.annotations or {}
    pool = next((annotations[name] for name in POOL_ANNOTATIONS if annotations.get(name)), None)
    allocation = _Allocation(shown_addresses(view), pool, by="Service")
    if report is not None:
        return replace(allocation, reason=report.reason, detail=report.detail, by="the controller")
    assigned = condition(view, ADDRESS_ASSIGNED)
    if assigned is not None:
        return replace(allocation, reason=assigned.reason, detail=assigned.message, by="condition AddressAssigned")
    return allocation


def _reported_address(report: AllocationStatus | None, speaker: ElectionStatus | None) -> _Allocation:
    """Return the addresses of a Service that only the daemons show."""
    if report is not None:
        return _Allocation(tuple(report.addresses), report.pool, report.reason, report.detail, "the controller")
    assert speaker is not None
    if speaker.addresses:
        return _Allocation(tuple(speaker.addresses), None)
    return _Allocation((), None, speaker.reason, speaker.detail, by="a speaker")


def _announced_condition(key: str, announcing_nodes: Announcers, facts: Facts) -> objects.Condition | None:
    """Return the Announced condition, unless it is Unknown, or True and in doubt."""
    announced = condition(facts.service(key), ANNOUNCED)
    if announced is None or announced.status == "False":
        return announced
    controller_ready = any(pod.ready for pod in facts.daemons_of("controller"))
    unmaintained = bool(facts.daemons) and not controller_ready
    evidence = announcing_nodes.evidence
    unconfirmed = evidence.unverified and facts.states is not None
    contradicted = evidence.stale or evidence.session_down or unconfirmed
    if announced.status != "True" or unmaintained or contradicted:
        return None
    return announced


def _unknown_announcers(key: str, address: _Allocation, announcing_nodes: Announcers, facts: Facts) -> Explanation:
    """Explain a Service whose announcers are unknown. The controller's condition may still say whether there are any."""
    claim = _announced_condition(key, announcing_nodes, facts)
    held = _ip_summary(key, address)
    unverified_routers = by_peer(announcing_nodes.evidence.unverified)
    findings: tuple[Finding, ...] = ()
    if claim is not None and claim.status == "False":
        reason = claim.reason
        detail = claim.message
        findings = (_finding_for(reason, detail),)
        sentence = f"{held}: {detail}."
    elif claim is None and unverified_routers:
        reason = "SESSION_STATE_UNKNOWN"
        detail = f"the state of its BGP sessions with {', '.join(unverified_routers)} is unknown"
        sentence = f"{held}; {detail}."
    else:
        reason = "NO_SPEAKER"
        detail = _expected(claim, predict(facts).elected.get(ServiceKey(key)))
        sentence = f"{held}; {detail}."
        if speakers := facts.elections(key):
            node = min(speakers)
            sentence += f" {node} does not announce it: {speakers[node].detail}."
    announced = claim is not None and claim.status == "True"
    return replace(
        address.explained(key, reason, detail, sentence),
        routers=unverified_routers if announced else {},
        findings=findings,
        certain=claim is not None,
        announced=announced,
    )


def _finding_for(reason: str, detail: str) -> Finding:
    """Return the finding for a Service that is not announced for this reason."""
    code = codes.of_reason(reason)
    return relayed("LB044" if code is None else code.number, detail)


def _expected(claim: objects.Condition | None, elected: Decision | None) -> str:
    """Return the likely state, from the controller's condition and a simulated election."""
    if claim is not None:
        if elected is not None and elected.winner:
            return f"it is announced, probably by {elected.winner}"
        return "it is announced, but the announcing node is unknown"
    if elected is None:
        return "its announcement status is unknown"
    if elected.winner is None:
        return f"its BGP state is unknown, and no node is eligible for layer 2: {elected.detail}"
    return f"{elected.winner} is elected, but its announcement status is unknown"


def _ip_summary(key: str, address: _Allocation) -> str:
    summary = f"{key} has {' and '.join(address.addresses)}"
    if address.pool:
        summary += f" from pool {address.pool}"
    return summary


def _why_no_address(key: str, address: _Allocation, facts: Facts) -> _Allocation:
    """Return an allocation without IPs, with the best reason that the facts give for that."""
    report = facts.allocation(key)
    if report is not None and report.addresses:
        if rejection := writes.of_service(key, facts):
            return replace(address, reason="WRITE_FAILED", detail=rejection)
        detail = f"the controller has chosen {' and '.join(report.addresses)}, but has not written the status yet"
        return replace(address, reason="UNDECIDED", detail=detail)
    if facts.controller_plan is None:
        rejection = writes.from_events(key, facts)
        if rejection:
            return replace(address, reason="WRITE_FAILED", detail=rejection, by="Event")
    if address.detail:
        return address
    controller_ready = any(pod.ready for pod in facts.daemons_of("controller"))
    if facts.daemons is not None and not controller_ready:
        return replace(address, reason="NO_CONTROLLER", detail=no_controller(facts), by="Pods")
    planned = predict(facts).allocated.get(ServiceKey(key))
    if facts.has_all_config and planned is not None and planned.outcome is Outcome.REFUSED:
        return replace(address, reason=planned.reason.value, detail=planned.detail, by="computed by lbctl")
    return replace(address, reason="UNDECIDED", detail="the controller has not allocated one yet")


def _unannounced(key: str, address: _Allocation, sentence: str, facts: Facts) -> Explanation:
    """Return the explanation of a Service that no node should announce."""
    code = codes.of_reason(address.reason)
    findings = () if code is None else (relayed(code.number, address.detail),)
    steps = [Step("address", address.detail, address.by, restates_hop=True)] if address.by else []
    steps += _spec_steps(facts.service(key))
    explanation = address.explained(key, address.reason, address.detail, sentence)
    return with_causes(replace(explanation, chain=tuple(steps), findings=findings), (), facts)


def _reason(key: str, announcing_nodes: Announcers, facts: Facts) -> tuple[str, str]:
    """Return why a Service is or is not announced: from a speaker if possible, else from a simulated election."""
    speakers = facts.elections(key)
    for node in announcing_nodes.layer2:
        if node in speakers:
            return speakers[node].reason, speakers[node].detail
    predicted = predict(facts).elected.get(ServiceKey(key))
    if announcing_nodes.layer2:
        node = announcing_nodes.layer2[0]
        if predicted is not None and predicted.winner == node:
            return "WON_ELECTION", f"{node} is first of {', '.join(predicted.ranking)} for {predicted.addresses[0]}"
        agreeing = (report for _, report in sorted(speakers.items()) if report.winner == node)
        expected = next((report.detail for report in agreeing), "")
        return "WON_ELECTION", expected or f"according to {announcing_nodes.by}"
    if announcing_nodes.routers:
        return "BGP_ANNOUNCED", _by_bgp(announcing_nodes)
    if speakers:
        winners = [node for node, report in speakers.items() if report.winner == node]
        report = speakers[min(winners or speakers)]  # The winner knows best why it does not announce.
        return report.reason, report.detail
    if predicted is not None and predicted.winner is not None:
        return NOT_REPORTED, f"{predicted.winner} is elected, but has not reported the announcement yet"
    if predicted is not None:
        return predicted.reason.value, predicted.detail
    return "UNDECIDED", "no speaker reports an announcement"


def _stale_status_reason(announcing_nodes: Announcers, reason: str, facts: Facts) -> tuple[str, str] | None:
    """Return why a Service's status objects are stale, unless the election's `reason` is more specific."""
    if peers := by_peer(announcing_nodes.evidence.session_down):
        return SESSION_DOWN, f"no BGP session with {', '.join(peers)} is established; see `lbctl peers`"
    election_explains = reason not in {NOT_REPORTED, "UNDECIDED"}
    for claim in announcing_nodes.evidence.stale:
        if claim.peer or not election_explains:
            return "SPEAKER_DOWN", speaker_state(facts).why_down(claim.node)
    return None


def _by_bgp(announcing_nodes: Announcers) -> str:
    return "; ".join(f"advertised to {peer} by {' and '.join(nodes)}" for peer, nodes in announcing_nodes.routers.items())


def _with_address(subject: Subject, address: _Allocation, facts: Facts) -> Explanation:
    key = subject.key
    announcing_nodes = subject.announcers
    reason, detail = _reason(key, announcing_nodes, facts)
    names = " and ".join(announcing_nodes.layer2)
    findings: list[Finding] = []
    if len(announcing_nodes.layer2) > 1:
        announced = f"announced by {names} (split brain, or memberlist has not converged)"
        findings.append(Finding("LB041", f"{names} both announce it"))
    elif announcing_nodes.layer2:
        announced = f"announced by {names}"
    elif announcing_nodes:
        announced = "announced over BGP"
    else:
        announced = "but is not announced"
        reason, detail = _why_unannounced(key, announcing_nodes, reason, detail, facts)
        findings = _unannounced_findings(subject, reason, detail, facts)
        detail = "; ".join(finding.text for finding in findings)
    if missing := service_causes.unannounced(subject, facts):
        announced += f" except for {' and '.join(map(str, missing))}"
    succession = None
    if announcing_nodes.layer2:
        predicted = predict(facts).elected.get(ServiceKey(key))
        succession = succession_of(announcing_nodes.layer2[0], facts.elections(key), predicted)
    is_plain = succession is not None and len(announcing_nodes.layer2) == 1 and not missing
    why_announced = succession if is_plain else f": {detail}"
    lead = f"{_ip_summary(key, address)}, {announced}{why_announced}."
    if announcing_nodes.layer2 and announcing_nodes.routers:
        lead += f" BGP: {_by_bgp(announcing_nodes)}."
    causes = {}
    warnings: list[Finding] = []
    if reason == "NO_MATCHING_ADVERTISEMENT" and facts.only_allocates:
        advice = "No speakers are installed, so another program must advertise the IP. Test that with `lbctl probe`."
        findings = []
        warnings = [relayed("LB030", detail, advice)]
    for why, text in address_warnings(key, facts).items():
        causes[text] = Label.WARNING
        code = codes.of_reason(why)
        if code is None:
            continue
        if why == Reason.EXTERNAL_IP_CONFLICT:
            findings.append(relayed(code.number, text))
        else:
            warnings.append(relayed(code.number, text))
    address_code = codes.of_reason(address.reason)
    if address_code is not None:
        findings.append(relayed(address_code.number, address.detail))
    return replace(
        address.explained(key, reason, detail, lead),
        announced_by=announcing_nodes.layer2[0] if announcing_nodes.layer2 else None,
        routers=announcing_nodes.routers,
        findings=tuple(findings),
        announced=bool(announcing_nodes),
        warnings=tuple(warnings),
        succession=succession,
        causes=causes,
    )


def _unannounced_findings(subject: Subject, reason: str, detail: str, facts: Facts) -> list[Finding]:
    """Return why a Service is not announced: for each IP if its family is the cause, else once."""
    if reason in {"FAMILY_NOT_CARRIED", "NO_NEXT_HOP"}:
        by_address = (bgp_families.for_unannounced(subject.key, address, facts) for address in subject.addresses)
        findings = [finding for finding in by_address if finding is not None]
        if findings:
            return findings
    if reason == SESSION_DOWN:
        sessions = bgp_reason.sessions_down(subject.key, facts)
        if sessions:
            return sessions[:1]
    return [_finding_for(reason, detail)]


def _spec_steps(view: objects.Service | None) -> list[Step]:
    """Return the fields of the Service that decide who can reach it, and that metallb-py does not act on."""
    if view is None:
        return []
    steps = []
    if ranges := view.spec.load_balancer_source_ranges:
        steps.append(Step("clients", f"spec.loadBalancerSourceRanges admits only {join_limited(ranges, 10)}", "Service"))
    if extra := view.spec.external_ips:
        fact = f"spec.externalIPs has {join_limited(extra, 10)}; speakers do not announce the IPs of that field"
        steps.append(Step("other IPs", fact, "Service"))
    return steps


def _preference_steps(view: objects.Service, nodes: Sequence[str], facts: Facts) -> Iterator[Step]:
    """Yield the L2Advertisements that prefer one of the announcing nodes."""
    if not facts.has_all_config:
        return
    all_nodes = facts.nodes or ()
    labels = labels_of(node for node in all_nodes if node.metadata.name in nodes)
    for advertisement in advertisements_of(observe.service(view), compiled(facts).config).layer2:
        for node in nodes:
            preferences = advertisement.preferences if node in labels else ()
            weights = [preference.weight for preference in preferences if matches(preference.selector, labels[node])]
            if weights:
                fact = f"{advertisement.name} prefers {node}, with a weight of {sum(weights)}"
                yield Step("preferred", fact, "L2Advertisement")


def _chain(
    key: str, view: objects.Service | None, address: _Allocation, announcing_nodes: Announcers, facts: Facts
) -> tuple[Step, ...]:
    steps = []
    if address.detail:
        steps.append(Step("address", address.detail, address.by, restates_hop=True))
    if view is not None:
        steps += _endpoint_steps(view, address, facts)
    steps += pending_steps(key, facts)
    steps += _spec_steps(view)
    steps += _layer2_steps(key, announcing_nodes, facts)
    if view is not None:
        steps += _preference_steps(view, announcing_nodes.layer2, facts)
    steps += _bgp_steps(key, announcing_nodes, facts)
    steps += _health_steps(key, announcing_nodes, facts)
    announcing = announcing_nodes.nodes
    if announcing_nodes.routers:
        shares = steering.bgp_share_notes(key, address.addresses, facts)
    else:
        shares = steering.share_notes(key, address.addresses, announcing_nodes.layer2, facts)
    steps += (Step(SHARES, text, "/status") for text in shares)
    steps += (Step("steering", text, "/status") for text in steering.service_notes(key, address.addresses, announcing, facts))
    for event in facts.about(key).events[-1:]:
        steps.append(Step("last Event", f"{event.reason}: {event.note}", event.at, event.reason == "notAnnounced"))
    return tuple(steps)


def _endpoint_steps(view: objects.Service, address: _Allocation, facts: Facts) -> Iterator[Step]:
    if facts.has_read("slices", view.key):
        yield Step(
            "endpoints", endpoints.summary(view, parse_ips(address.addresses), facts), "EndpointSlice", restates_hop=True
        )
    if terminating := endpoints.terminating(view, facts):
        yield Step("terminating", f"still serving: {join_limited(terminating, 3)}", "EndpointSlice")


def pending_steps(key: str, facts: Facts) -> list[Step]:
    """Return each problem of the Pending Pods once."""
    pods_by_problem: dict[str, list[str]] = {}
    for pod in facts.pending_pods.get(key, ()):
        problem = _SOURCE_PORT.sub("", pod.problem or "it has not started")
        pods_by_problem.setdefault(problem, []).append(pod.name)
    steps = [Step("Pending", f"{join_limited(pods, 3)}: {problem}", "Pod") for problem, pods in pods_by_problem.items()]
    return steps[: service_causes.SHOWN_MAX]


def _layer2_steps(key: str, announcing_nodes: Announcers, facts: Facts) -> Iterator[Step]:
    for announcement in facts.about(key).layer2:
        interfaces = ", ".join(announcement.where) if announcement.where else "all interfaces"
        fact = f"{announcement.node} on {interfaces}"
        if announcement.node not in announcing_nodes.layer2:
            why = speaker_state(facts).why_down(announcement.node) or "withdrawn"
            fact += f"; stale: {why}"
        yield Step("layer 2", fact, "ServiceL2Status")


def _bgp_steps(key: str, announcing_nodes: Announcers, facts: Facts) -> Iterator[Step]:
    for claims, state, source in (
        (advertised(key, facts.speakers.values()), "", "/status"),
        (announcing_nodes.evidence.confirmed, "", "ServiceBGPStatus"),
        (announcing_nodes.evidence.session_down, "; session down", "ServiceBGPStatus"),
        (announcing_nodes.evidence.unverified, "; session state unknown", "ServiceBGPStatus"),
    ):
        for peer, nodes in by_peer(claims).items():
            yield Step("BGP", f"{peer} from {', '.join(nodes)}{state}", source, restates_hop=not state)


def _health_steps(key: str, announcing_nodes: Announcers, facts: Facts) -> Iterator[Step]:
    """Yield how the nodes' health affects the Service, beginning with the announcing node."""
    notes = node_health.service_notes(key, facts)
    for node in sorted(notes, key=lambda node: node not in announcing_nodes.layer2):
        yield Step("health", f"{node}: {notes[node]}", "/status")
