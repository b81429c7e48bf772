"""Explains a Service's external IP and announcement: a summary, the facts behind it, and findings. Pure.

Facts that could not be read are omitted; the others stay valid.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from cli.analysis import bgp_families, bgp_reason, causes, endpoints, node_health, service_causes, steering, writes
from cli.analysis.advice import fitted
from cli.analysis.announcements import Announcers, advertised, announcers, by_peer, condition, service_report, speaker_state
from cli.analysis.bgp_reason import NOT_REPORTED, SESSION_DOWN
from cli.analysis.findings import Finding
from cli.analysis.prediction import NO_PREDICTION, Prediction, compiled, lb_class
from cli.analysis.service_causes import Cause, Label, Subject
from cli.facts.model import Facts, Status, labels_of
from config import codes, node_addresses
from config.lb_class import serves
from config.model import IPAddress, ServiceKey
from config.selectors import matches
from config.text import join_limited
from controller import observe
from controller.decide.announced import advertisements_of
from controller.decide.decision import Outcome
from controller.decide.reason import Reason
from controller.observe import ADDRESS_ASSIGNED, ANNOUNCED
from kube import objects
from speaker.decide.plan import Decision
from speaker.inputs.stores import POOL_ANNOTATIONS

_WARNINGS_UP_TO_0_3: Final = {
    "spec.externalIPs": "EXTERNAL_IP_CONFLICT",
    "of a Node": "ADDRESS_OF_NODE",
    "outside the cluster": "ADDRESS_TAKEN",
}
_SHARES: Final = "direct server return"


@dataclass(frozen=True, slots=True)
class Step:
    """One fact behind an explanation, with its source."""

    what: str
    fact: str
    by: str


@dataclass(frozen=True, slots=True)
class Explanation:
    """The explanation of one Service. `sentence` summarizes the other fields for people.

    `announced_by` is the layer 2 node; `routers` has the advertising nodes for each BGPPeer.
    """

    service: str
    addresses: tuple[str, ...]
    pool: str | None
    announced_by: str | None
    reason: str
    detail: str
    sentence: str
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

    @property
    def as_intended(self) -> bool:
        """Whether it is announced, or its announcement is left to another program."""
        return self.announced or (self.certain and bool(self.addresses) and not self.findings)

    @property
    def shares(self) -> list[str]:
        """With direct server return, what each node serves, or why one node serves everything."""
        return [one.fact for one in self.chain if one.what == _SHARES]


@dataclass(frozen=True, slots=True)
class _Allocation:
    """A Service's IPs and pool, the controller's reason for them or for their absence, and the source (`by`)."""

    addresses: tuple[str, ...]
    pool: str | None
    reason: str = ""
    detail: str = ""
    warnings: Mapping[str, str] = field(default_factory=dict)
    """A message for each reason."""
    by: str = ""


def explain(key: str, facts: Facts, prediction: Prediction = NO_PREDICTION) -> Explanation | None:
    """Return the explanation of a Service; None if it is unknown."""
    view, controller = facts.service(key), facts.controller
    report = None if controller is None else service_report(key, controller)
    speakers = {node: one for node, status in facts.speakers.items() if (one := service_report(key, status)) is not None}
    if view is None and report is None and not speakers:
        return None
    if view is not None and (unmanaged := _unmanaged(key, view, facts)) is not None:
        return with_causes(_with_spec(unmanaged, view), (), facts)
    address = _address(view, report, next(iter(speakers.values()), None))
    if not address.addresses:
        return with_causes(_with_spec(_without_address(key, address, facts, prediction), view), (), facts)
    if report is None and facts.has_all_config and (planned := prediction.allocated.get(ServiceKey(key))) is not None:
        address = replace(address, warnings={reason.value: text for reason, text in planned.warnings})
    announcing_nodes = announcers(key, facts)
    subject = Subject(key, view, _parsed(address.addresses), announcing_nodes)
    if not announcing_nodes and not announcing_nodes.known:
        found = _unknown_announcers(key, address, announcing_nodes, facts, prediction.elected.get(ServiceKey(key)), speakers)
        return with_causes(found, service_causes.find(subject, facts), facts)
    reason, detail = _reason(key, announcing_nodes, prediction, speakers)
    if not announcing_nodes:
        if reason == "NO_MATCHING_ADVERTISEMENT":  # That is only the layer 2 election's reason.
            reason, detail = bgp_reason.predicted(key, facts) or (reason, detail)
        reason, detail = (
            bgp_reason.reported(key, facts) or _stale_status_reason(announcing_nodes, reason, facts) or (reason, detail)
        )
    return with_causes(_with_address(subject, address, reason, detail, facts), service_causes.find(subject, facts), facts)


def with_causes(explanation: Explanation, found: Iterable[Cause], facts: Facts) -> Explanation:
    """Add causes to an explanation, and fit all its remedies to the Service."""
    sentence, broken = explanation.sentence, explanation.broken
    findings, warnings = list(explanation.findings), list(explanation.warnings)
    for label, one in found:
        if one.code == "LB068" and any(other.code == "LB009" for other in warnings):
            continue  # The controller has said the same about all nodes.
        sentence = sentence.replace(f" {Label.WARNING}: {one.text}", f" {label}: {one.text}")  # A probe confirms a warning.
        (warnings if label is Label.WARNING else findings).append(one)
        broken |= label is Label.BROKEN or (label is Label.CONFLICT and one.code != "LB091")
        if one.text not in sentence and not (
            label is Label.CAUSE and explanation.detail and one.text.endswith(explanation.detail)
        ):
            sentence += f" {label}: {one.text.rstrip('.')}."
    view = facts.service(explanation.service)
    return replace(
        explanation,
        sentence=sentence,
        broken=broken,
        findings=tuple(fitted(one, facts, view) for one in dict.fromkeys(findings)),
        warnings=tuple(fitted(one, facts, view) for one in dict.fromkeys(warnings) if one not in findings),
    )


def _parsed(addresses: Iterable[str]) -> tuple[IPAddress, ...]:
    """Return the IPs among a Service's addresses, which may also be host names."""
    return tuple(node_addresses.read(("ExternalIP", one) for one in addresses))


def _unmanaged(key: str, view: objects.Service, facts: Facts) -> Explanation | None:
    wanted = view.spec.load_balancer_class
    if view.spec.type != "LoadBalancer":
        reason, detail = (
            "NOT_LOAD_BALANCER",
            f"spec.type is {view.spec.type}, and only LoadBalancer Services get an external IP",
        )
    elif (facts.controller is not None or facts.daemons) and not serves(lb_class(facts), wanted):
        served = lb_class(facts)
        reason = "OTHER_CLASS"
        detail = f"spec.loadBalancerClass is {wanted or 'not set'}, but this installation serves {served or 'only Services without a class'}"
    else:
        return None
    return _unannounced(
        key,
        _Allocation(_ingress(view), None, reason, detail, by="Service"),
        f"{key} is not managed by this installation: {detail}.",
    )


def _ingress(view: objects.Service) -> tuple[str, ...]:
    return tuple(one.ip or one.hostname for one in view.status.load_balancer.ingress or ())


def _address(view: objects.Service | None, report: Status | None, speaker: Status | None) -> _Allocation:
    """Combine the Service's addresses with the controller's reason, from /status or else from the Service's condition."""
    known = report or speaker or {}
    if view is None and report is None and known["addresses"]:
        return _Allocation(tuple(known["addresses"]), None)
    if view is None:
        by = "the controller" if report else "a speaker"
        return _Allocation(tuple(known["addresses"]), known.get("pool"), known["reason"], known["detail"], _warnings(known), by)
    annotations = view.metadata.annotations or {}
    pool = next((annotations[one] for one in POOL_ANNOTATIONS if annotations.get(one)), None)
    assigned = condition(view, ADDRESS_ASSIGNED)
    if report is not None:
        reason, detail, by = report["reason"], report["detail"], "the controller"
    elif assigned is not None:
        reason, detail, by = assigned.reason, assigned.message, "condition AddressAssigned"
    else:
        reason, detail, by = "", "", "Service"
    return _Allocation(_ingress(view), pool, reason, detail, _warnings(known), by)


def _warnings(report: Status) -> Mapping[str, str]:
    """Return the controller's warnings about a Service by reason. Releases up to 0.3 report only their text."""
    text = report.get("warning", "")
    if "warnings" in report or not text:
        return dict(report.get("warnings", {}))
    return {next((reason for words, reason in _WARNINGS_UP_TO_0_3.items() if words in text), "OUTSIDE_NETWORKS"): text}


def _announced_condition(key: str, announcing_nodes: Announcers, facts: Facts) -> objects.Condition | None:
    """Return the Announced condition, unless it is Unknown, or True and in doubt."""
    found = condition(facts.service(key), ANNOUNCED)
    if found is None or found.status == "False":
        return found
    unmaintained = bool(facts.daemons) and not any(one.ready for one in facts.daemons_of("controller"))
    contradicted = (
        announcing_nodes.evidence.stale
        or announcing_nodes.evidence.session_down
        or (announcing_nodes.evidence.unverified and facts.states is not None)
    )
    return found if found.status == "True" and not unmaintained and not contradicted else None


def _unknown_announcers(
    key: str,
    address: _Allocation,
    announcing_nodes: Announcers,
    facts: Facts,
    elected: Decision | None,
    speakers: Mapping[str, Status],
) -> Explanation:
    """Explain a Service whose announcers are unknown. The controller's condition may still say whether there are any."""
    claim = _announced_condition(key, announcing_nodes, facts)
    held = _ip_summary(key, address)
    findings: tuple[Finding, ...] = ()
    if claim is not None and claim.status == "False":
        code = codes.of_reason(claim.reason)
        findings = (Finding("LB044" if code is None else code.number, claim.message),)
        sentence, reason, detail = f"{held}: {claim.message}.", claim.reason, claim.message
    elif claim is None and (peers := by_peer(announcing_nodes.evidence.unverified)):
        reason, detail = "SESSION_STATE_UNKNOWN", f"the state of its BGP sessions with {', '.join(peers)} is unknown"
        sentence = f"{held}; {detail}."
    else:
        reason, detail = "NO_SPEAKER", _expected(claim, elected)
        declined = "".join(f" {node} does not announce it: {one['detail']}." for node, one in sorted(speakers.items())[:1])
        sentence = f"{held}; {detail}.{declined}"
    return Explanation(
        service=key,
        addresses=address.addresses,
        pool=address.pool,
        announced_by=None,
        reason=reason,
        detail=detail,
        sentence=sentence,
        routers=by_peer(announcing_nodes.evidence.unverified) if claim is not None and claim.status == "True" else {},
        chain=_chain(key, facts.service(key), address, announcing_nodes, facts),
        findings=findings,
        certain=claim is not None,
        announced=claim is not None and claim.status == "True",
    )


def _expected(claim: objects.Condition | None, elected: Decision | None) -> str:
    """Return the likely state, from the controller's condition and a simulated election."""
    if claim is not None:
        by = f"probably by {elected.winner}" if elected is not None and elected.winner else "but the announcing node is unknown"
        return f"it is announced, {by}"
    if elected is None:
        return "its announcement status is unknown"
    if elected.winner is None:
        return f"its BGP state is unknown, and no node is eligible for layer 2: {elected.detail}"
    return f"{elected.winner} is elected, but its announcement status is unknown"


def _ip_summary(key: str, address: _Allocation) -> str:
    return f"{key} has {' and '.join(address.addresses)}" + (f" from pool {address.pool}" if address.pool else "")


def _without_address(key: str, address: _Allocation, facts: Facts, prediction: Prediction) -> Explanation:
    chosen = (service_report(key, facts.controller or {}) or {}).get("addresses")
    if chosen and (rejection := writes.of_service(key, facts)):
        address = replace(address, reason="WRITE_FAILED", detail=rejection)
    elif chosen:
        address = replace(
            address,
            reason="UNDECIDED",
            detail=f"the controller has chosen {' and '.join(chosen)}, but has not written the status yet",
        )
    elif facts.controller is None and (rejection := writes.from_events(key, facts)):
        address = replace(address, reason="WRITE_FAILED", detail=rejection, by="Event")
    elif not address.detail:
        planned, ready = prediction.allocated.get(ServiceKey(key)), any(one.ready for one in facts.daemons_of("controller"))
        if facts.daemons is not None and not ready:
            address = replace(
                address,
                reason="NO_CONTROLLER",
                detail=causes.no_controller(facts),
                by="Pods",
            )
        elif facts.has_all_config and planned is not None and planned.outcome is Outcome.REFUSED:
            address = replace(address, reason=planned.reason.value, detail=planned.detail, by="worked out here")
        else:
            address = replace(address, reason="UNDECIDED", detail="the controller has not allocated one yet")
    return _unannounced(key, address, f"{key} has no external IP: {address.detail}.")


def _unannounced(key: str, address: _Allocation, sentence: str) -> Explanation:
    """Return the explanation of a Service that no node should announce."""
    code = getattr(codes.of_reason(address.reason), "number", "")
    return Explanation(
        service=key,
        addresses=address.addresses,
        pool=address.pool,
        announced_by=None,
        reason=address.reason,
        detail=address.detail,
        sentence=sentence,
        chain=(Step("address", address.detail, address.by),) if address.by else (),
        findings=(Finding(code, address.detail),) if code else (),
    )


def _reason(key: str, announcing_nodes: Announcers, prediction: Prediction, speakers: Mapping[str, Status]) -> tuple[str, str]:
    """Return why a Service is or is not announced: from a speaker if possible, else from a simulated election."""
    for node in announcing_nodes.layer2:
        if node in speakers:
            return speakers[node]["reason"], speakers[node]["detail"]
    own = prediction.elected.get(ServiceKey(key))
    if announcing_nodes.layer2:
        node = announcing_nodes.layer2[0]
        if own is not None and own.winner == node:
            return "WON_ELECTION", f"{node} is first of {', '.join(own.ranking)} for {own.addresses[0]}"
        expected = next((one["detail"] for _, one in sorted(speakers.items()) if one.get("winner") == node), "")
        return "WON_ELECTION", expected or f"according to {announcing_nodes.by}"
    if announcing_nodes.routers:
        return "BGP_ANNOUNCED", _by_bgp(announcing_nodes)
    if speakers:
        report = next((one for node, one in sorted(speakers.items()) if node == one.get("winner")), speakers[min(speakers)])
        return report["reason"], report["detail"]
    if own is not None and own.winner is not None:
        return NOT_REPORTED, f"{own.winner} is elected, but has not reported the announcement yet"
    if own is not None:
        return own.reason.value, own.detail
    return "UNDECIDED", "no speaker reports an announcement"


def _stale_status_reason(announcing_nodes: Announcers, reason: str, facts: Facts) -> tuple[str, str] | None:
    """Return why a Service's status objects are stale, unless the election's `reason` is more specific."""
    if peers := by_peer(announcing_nodes.evidence.session_down):
        return SESSION_DOWN, f"no BGP session with {', '.join(peers)} is established; see `lbctl peers`"
    stale = [one for one in announcing_nodes.evidence.stale if one.peer or reason in {NOT_REPORTED, "UNDECIDED"}]
    return ("SPEAKER_DOWN", speaker_state(facts).why_down(stale[0].node)) if stale else None


def _by_bgp(announcing_nodes: Announcers) -> str:
    return "; ".join(f"advertised to {peer} by {' and '.join(nodes)}" for peer, nodes in announcing_nodes.routers.items())


def _with_address(subject: Subject, address: _Allocation, reason: str, detail: str, facts: Facts) -> Explanation:
    key, announcing_nodes = subject.key, subject.announcers
    by_bgp, names, findings = _by_bgp(announcing_nodes), " and ".join(announcing_nodes.layer2), []
    if len(announcing_nodes.layer2) > 1:
        announced = f"announced by {names} (split brain, or memberlist has not converged)"
        findings.append(Finding("LB041", f"{names} both announce it"))
    elif announcing_nodes.layer2:
        announced = f"announced by {names}"
    elif announcing_nodes:
        announced = "announced over BGP"
    else:
        announced = "but is not announced"
        code = codes.of_reason(reason)
        if reason in {"FAMILY_NOT_CARRIED", "NO_NEXT_HOP"}:
            findings += filter(None, (bgp_families.for_unannounced(key, one, facts) for one in subject.addresses))
        findings = findings or [Finding("LB044" if code is None else code.number, detail)]
        detail = "; ".join(one.text for one in findings)
    if missing := service_causes.unannounced(subject, facts):
        announced += f" except for {' and '.join(map(str, missing))}"
    rest = f" BGP: {by_bgp}." if announcing_nodes.layer2 and by_bgp else ""
    warnings: list[Finding] = []
    if reason == "NO_MATCHING_ADVERTISEMENT" and facts.only_allocates:
        advice = "No speakers are installed, so another program must advertise the IP. Test that with `lbctl probe`."
        findings, warnings = [], [Finding("LB030", detail, advice)]
    for why, text in address.warnings.items():
        rest += f" Warning: {text}."
        if (code := codes.of_reason(why)) is not None:
            (findings if why == Reason.EXTERNAL_IP_CONFLICT else warnings).append(Finding(code.number, text))
    if (address_code := codes.of_reason(address.reason)) is not None:
        findings.append(Finding(address_code.number, address.detail))
    return Explanation(
        service=key,
        addresses=address.addresses,
        pool=address.pool,
        announced_by=announcing_nodes.layer2[0] if announcing_nodes.layer2 else None,
        reason=reason,
        detail=detail,
        sentence=f"{_ip_summary(key, address)}, {announced}: {detail}.{rest}",
        routers=announcing_nodes.routers,
        chain=_chain(key, subject.view, address, announcing_nodes, facts),
        findings=tuple(findings),
        announced=bool(announcing_nodes),
        warnings=tuple(warnings),
    )


def _spec_steps(view: objects.Service | None) -> list[Step]:
    """Return the fields of the Service that decide who can reach it, and that metallb-py does not act on."""
    steps = []
    if view is not None and (ranges := view.spec.load_balancer_source_ranges):
        steps.append(Step("clients", f"spec.loadBalancerSourceRanges admits only {join_limited(ranges, 10)}", "Service"))
    if view is not None and (extra := view.spec.external_ips):
        fact = f"spec.externalIPs has {join_limited(extra, 10)}; speakers do not announce the IPs of that field"
        steps.append(Step("other IPs", fact, "Service"))
    return steps


def _preference_steps(view: objects.Service, nodes: Sequence[str], facts: Facts) -> Iterator[Step]:
    """Yield the L2Advertisements that prefer one of the announcing nodes."""
    if not facts.has_all_config:
        return
    labels = labels_of(node for node in facts.nodes or () if node.metadata.name in nodes)
    for advertisement in advertisements_of(observe.service(view), compiled(facts).config).layer2:
        for node in nodes:
            preferences = advertisement.preferences if node in labels else ()
            weights = [preference.weight for preference in preferences if matches(preference.selector, labels[node])]
            if weights:
                fact = f"{advertisement.name} prefers {node}, with a weight of {sum(weights)}"
                yield Step("preferred", fact, "L2Advertisement")


def _with_spec(explanation: Explanation, view: objects.Service | None) -> Explanation:
    return replace(explanation, chain=(*explanation.chain, *_spec_steps(view)))


def _chain(
    key: str, view: objects.Service | None, address: _Allocation, announcing_nodes: Announcers, facts: Facts
) -> tuple[Step, ...]:
    steps = []
    if address.detail:
        steps.append(Step("address", address.detail, address.by))
    if view is not None and facts.has_read("slices", key):
        steps.append(Step("endpoints", endpoints.summary(view, _parsed(address.addresses), facts), "EndpointSlice"))
    if view is not None and (terminating := endpoints.terminating(view, facts)):
        steps.append(Step("terminating", f"still serving: {join_limited(terminating, 3)}", "EndpointSlice"))
    pending = facts.pending_pods.get(key, ())[: service_causes.SHOWN_MAX]
    steps += (Step("Pending", f"{pod.name}: {pod.problem or 'it has not started'}", "Pod") for pod in pending)
    steps += _spec_steps(view)
    for one in facts.about(key).layer2:
        on = f" on {', '.join(one.where)}" if one.where else " on all interfaces"
        stale = (
            "" if one.node in announcing_nodes.layer2 else f"; stale: {speaker_state(facts).why_down(one.node) or 'withdrawn'}"
        )
        steps.append(Step("layer 2", f"{one.node}{on}{stale}", "ServiceL2Status"))
    if view is not None:
        steps += _preference_steps(view, announcing_nodes.layer2, facts)
    for claims, state, source in (
        (advertised(key, facts.speakers.values()), "", "/status"),
        (announcing_nodes.evidence.confirmed, "", "ServiceBGPStatus"),
        (announcing_nodes.evidence.session_down, "; session down", "ServiceBGPStatus"),
        (announcing_nodes.evidence.unverified, "; session state unknown", "ServiceBGPStatus"),
    ):
        steps += (Step("BGP", f"{peer} from {', '.join(nodes)}{state}", source) for peer, nodes in by_peer(claims).items())
    health = sorted(node_health.service_notes(key, facts).items(), key=lambda one: one[0] not in announcing_nodes.layer2)
    steps += (Step("health", f"{node}: {text}", "/status") for node, text in health)
    announcing = announcing_nodes.nodes
    if announcing and not announcing_nodes.layer2:
        shares = steering.bgp_share_notes(key, address.addresses, facts)
    else:
        shares = steering.share_notes(key, address.addresses, announcing_nodes.layer2, facts)
    steps += (Step(_SHARES, text, "/status") for text in shares)
    steps += (Step("steering", text, "/status") for text in steering.service_notes(key, address.addresses, announcing, facts))
    last = facts.about(key).events[-1:]
    steps += (Step("last Event", f"{event.reason}: {event.note}", event.at) for event in last)
    return tuple(steps)
