"""Arranges a Service's explanation along the path of a packet, for `lbctl explain` and the dashboard. Pure.

Each hop is judged by its own evidence, so a fault without a rule still shows as the hop that failed or was not tested. A
finding goes to the hop that the symptoms of its code suggest; only the exceptions are listed here.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Final

from config.codes import Symptom
from config.text import join_limited
from controller import observe
from controller.decide.announced import advertisements_of
from lbctl.analysis.explain import impact
from lbctl.analysis.explain.explanation import SHARES, Explanation, Step
from lbctl.analysis.findings import Finding
from lbctl.analysis.nodes import node_health
from lbctl.analysis.planners.prediction import compiled
from lbctl.analysis.planners.succession import Succession
from lbctl.analysis.repeats import merged
from lbctl.analysis.services import endpoints, pod_ports
from lbctl.analysis.services.announcements import announcers
from lbctl.facts.model import Attempt, Facts, parse_ips
from lbctl.grouping import grouped
from lbctl.output import not_checked
from lbctl.output.shell import pasteable
from metallb_py.kube.objects import Service, ServicePort

IP: Final = "IP"
ADVERTISEMENT: Final = "advertisement"
NODE: Final = "node"
ROUTERS: Final = "routers"
PROXY: Final = "proxy"
ENDPOINTS: Final = "endpoints"

_CODES_BY_HOP: Final = {
    IP: {"LB008", "LB011", "LB017", "LB018", "LB019", "LB021", "LB022", "LB023", "LB024", "LB040", "LB062", "LB063", "LB120"},
    ADVERTISEMENT: {"LB030", "LB047", "LB051", "LB064", "LB088"},
    ROUTERS: {"LB042", "LB043", "LB046", "LB066", "LB093", "LB230", "LB233"},
    ENDPOINTS: {"LB012", "LB031", "LB067", "LB069"},
}
_BEFORE_THE_NODE: Final = Symptom.UNRESOLVED | Symptom.WRONG_HOST | Symptom.NO_ROUTE | Symptom.SPEAKER_MISSING
_BEHIND_THE_NODE: Final = Symptom.REFUSED | Symptom.TIMEOUT | Symptom.OFF_SUBNET_TIMEOUT | Symptom.ROUTED_TIMEOUT
_HOP_OF_STEP: Final = {
    "other IPs": IP,
    "preferred": ADVERTISEMENT,
    "layer 2": NODE,
    "health": NODE,
    "BGP": ROUTERS,
    "clients": PROXY,
    "routes": PROXY,
    "steering": PROXY,
    SHARES: PROXY,
    "terminating": ENDPOINTS,
    "Pending": ENDPOINTS,
}


class State(StrEnum):
    """The result of one hop."""

    OK = "OK"
    WARN = "WARN"
    FAIL = "FAIL"
    NOT_TESTED = "not tested"

    @property
    def label(self) -> str:
        """Its name for people. The value is that of JSON."""
        return not_checked.LABEL if self is State.NOT_TESTED else self.value


@dataclass(frozen=True, slots=True)
class Hop:
    """One stage of the path. `text` is its evidence, or why it was not checked; `test` says how to test it."""

    name: str
    state: State
    text: str = ""
    test: str = ""
    hint: str = ""
    """A guess with its remedy, for something that may also be intended."""
    findings: tuple[Finding, ...] = ()
    notes: tuple[Step, ...] = ()
    data: Mapping[str, object] = field(default_factory=dict)
    """The numbers and names in `text`, for programs."""

    @property
    def label(self) -> str:
        """Its name for people, who would take "proxy" for their ingress controller."""
        return "forwarding" if self.name == PROXY else self.name

    @property
    def needs_connection(self) -> bool:
        """Whether only a connection can show that it works."""
        return self.name == PROXY or "port" in self.data

    @property
    def lines(self) -> list[str]:
        """Its problems, and then what else is known."""
        lines = [f"{finding.text.rstrip('.')} ({finding.code})" for finding in merged(self.findings)]
        if self.text and not any(finding.text in self.text for finding in self.findings):
            lines.append(self.text)
        return lines

    def as_data(self) -> Mapping[str, object]:
        """Return the hop for JSON and YAML output."""
        return {
            "hop": self.name,
            "state": self.state,
            "detail": self.text,
            "test": self.test,
            "hint": self.hint,
            "findings": [finding.as_data() for finding in self.findings],
            **self.data,
        }


@dataclass(frozen=True, slots=True)
class PacketPath:
    """The hops of a Service, the facts that belong to none, and the overall result.

    That is OK, WARN, FAIL or UNKNOWN, or PARTIAL if all hops passed that could be tested.
    """

    hops: tuple[Hop, ...]
    remarks: tuple[Step, ...]
    status: str
    summary: str

    @property
    def lacks_only_connections(self) -> bool:
        """Whether all hops passed that can be judged without a connection, and nothing hints at a fault in the others."""
        unchecked = [hop for hop in self.hops if hop.state is State.NOT_TESTED]
        return self.status == "PARTIAL" and all(hop.needs_connection and not hop.hint for hop in unchecked)


def follow(explanation: Explanation, facts: Facts) -> PacketPath:
    """Return the path of a packet to a Service. It ends at the first hop if there is no IP of ours to send it to."""
    view = facts.service(explanation.service)
    hops = [_ip(explanation)]
    if explanation.addresses and explanation.reason not in {"NOT_LOAD_BALANCER", "OTHER_CLASS", "DELETED"}:
        hops += _later_hops(explanation, view, facts)
    names = [hop.name for hop in hops]
    problems = (*explanation.findings, *explanation.warnings)
    located = grouped((_existing(_hop_of(finding, view, facts), names), finding) for finding in problems)
    notes: dict[str, list[Step]] = {}
    remarks = []
    for step in explanation.chain:
        if step.restates_hop or _is_redundant_event(step, explanation):
            continue
        if step.what in _HOP_OF_STEP:
            notes.setdefault(_existing(_HOP_OF_STEP[step.what], names), []).append(step)
        else:
            remarks.append(step)
    hops = [_with_findings(hop, located.get(hop.name, ()), explanation) for hop in hops]
    hops = [replace(hop, notes=tuple(notes.get(hop.name, ()))) for hop in hops]
    status, summary = _summary(explanation, hops, remarks)
    return PacketPath(tuple(hops), tuple(remarks), status, summary)


def _is_redundant_event(step: Step, explanation: Explanation) -> bool:
    """Return whether a fact is an Event that only repeats a finding."""
    if step.what != "last Event":
        return False
    problems = (*explanation.findings, *explanation.warnings)
    return any(problem.text in step.fact for problem in problems)


def _later_hops(explanation: Explanation, view: Service | None, facts: Facts) -> Iterator[Hop]:
    advertisement = _advertisement(explanation, view, facts)
    yield advertisement
    only_bgp = advertisement.data.get("bgp") and not advertisement.data.get("layer2")
    if explanation.announced_by or not (explanation.routers or only_bgp):
        yield _node(explanation, facts)
    if explanation.routers or (only_bgp and not explanation.announced_by):
        yield _routers(explanation, facts)
    yield _proxy(explanation, facts)
    yield _endpoints(explanation, view, facts)
    if view is None:
        yield Hop("ports", State.NOT_TESTED, "the Service could not be read", _read_more("Services"))
        return
    for port in view.spec.ports or ():
        yield port_hop(view, port, facts)


def _hop_of(finding: Finding, view: Service | None, facts: Facts) -> str:
    if finding.port and view is not None:
        return PROXY if _fails_on_the_way(finding, view, facts) else f"port {finding.port}"
    for name, codes in _CODES_BY_HOP.items():
        if finding.code in codes:
            return name
    if finding.explains(_BEHIND_THE_NODE) and not finding.explains(_BEFORE_THE_NODE):
        return PROXY
    return NODE


def _fails_on_the_way(finding: Finding, view: Service, facts: Facts) -> bool:
    """Return whether a probe through the IP was lost, or failed although the Pod's own port is open."""
    if finding.code != "LB072":
        return False
    refused = pod_ports.through_ip(view.key, finding.port, facts, Attempt.REFUSED)
    return not refused or pod_ports.is_open(view.key, finding.port, facts)


def _existing(name: str, names: Sequence[str]) -> str:
    """Return the hop of that name, or the one that stands in for it on this path."""
    if name in names:
        return name
    return next(candidate for candidate in (NODE, ROUTERS, IP) if candidate in names)


def _with_findings(hop: Hop, findings: Sequence[Finding], explanation: Explanation) -> Hop:
    """Return the hop with its findings. One that has failed stays so, even if they are only warnings for the whole Service."""
    if not findings:
        return hop
    fails = hop.state is State.FAIL or any(finding in explanation.findings for finding in findings)
    text = "" if hop.state is State.NOT_TESTED else hop.text
    test = "" if fails else hop.test
    state = State.FAIL if fails else State.WARN
    return replace(hop, state=state, text=text, test=test, hint="", findings=tuple(findings))


def _read_more(kinds: str) -> str:
    return f"use a kubeconfig that may list {kinds}"


def _probe(key: str) -> str:
    return f"run {pasteable('lbctl probe {}', key)} on a client"


def _ip(explanation: Explanation) -> Hop:
    if not explanation.addresses:
        return Hop(IP, State.FAIL, explanation.detail)
    text = " and ".join(explanation.addresses)
    if explanation.pool:
        text += f" from pool {explanation.pool}"
    if remark := explanation.ip_remark:
        text = remark if explanation.addresses[0] in remark else f"{text}: {remark}"
    return Hop(IP, State.OK, text)


def _advertisement(explanation: Explanation, view: Service | None, facts: Facts) -> Hop:
    if view is not None and facts.has_all_config:
        selecting = advertisements_of(observe.service(view), compiled(facts).config)
        layer2 = [entry.name for entry in selecting.layer2]
        bgp = [entry.name for entry in selecting.bgp]
        names = [f"L2Advertisement {name}" for name in layer2] + [f"BGPAdvertisement {name}" for name in bgp]
        if names:
            return Hop(ADVERTISEMENT, State.OK, join_limited(names, 4), data={"layer2": layer2, "bgp": bgp})
    if explanation.announced:
        return Hop(ADVERTISEMENT, State.OK, "the speakers have one that selects it")
    if view is None or not facts.has_all_config:
        return Hop(ADVERTISEMENT, State.NOT_TESTED, "the configuration could not be read", _read_more("metallb.io resources"))
    return Hop(ADVERTISEMENT, State.NOT_TESTED, "none is known to select the IP")


def _not_announced(name: str, explanation: Explanation) -> Hop:
    """Return the hop of a Service without a known announcer. If the cause lies here, its finding fails the hop."""
    if explanation.announced or not explanation.certain:
        return Hop(name, State.NOT_TESTED, explanation.detail, _probe(explanation.service))
    if explanation.as_intended:
        return Hop(name, State.NOT_TESTED, "another program must announce it", _probe(explanation.service))
    return Hop(name, State.NOT_TESTED, "it is not announced while another hop fails")


def _node(explanation: Explanation, facts: Facts) -> Hop:
    node = explanation.announced_by
    if node is None:
        return _not_announced(NODE, explanation)
    succession = explanation.succession or Succession(remark=explanation.detail)
    text = f"Announced by {node}{succession}"
    if facts.uncontested.issuperset(explanation.addresses):
        text += "; it answers another node's ARP or NDP"
    return Hop(NODE, State.OK, text, data={"node": node, "next": list(succession.nodes)})


def _routers(explanation: Explanation, facts: Facts) -> Hop:
    if not explanation.routers or not explanation.announced:
        return _not_announced(ROUTERS, explanation)
    peers = [f"to {peer} by {join_limited(nodes, 5)}" for peer, nodes in explanation.routers.items()]
    text = f"Advertised {'; '.join(peers)}. Only a router shows whether it accepts the route"
    view = facts.service(explanation.service)
    if view is not None and view.spec.external_traffic_policy != "Local" and facts.has_read("slices", view.key):
        advertising = {node for nodes in explanation.routers.values() for node in nodes}
        if not advertising <= endpoints.ready_nodes(view.key, facts):
            text += ". With externalTrafficPolicy: Cluster, nodes without a Pod advertise too"
    return Hop(ROUTERS, State.OK, text, data={"routers": explanation.routers})


def _proxy(explanation: Explanation, facts: Facts) -> Hop:
    key = explanation.service
    connections = facts.connections.get(key, ())
    untried = "; ".join(facts.untried.get(key, ()))
    if lost := [entry for entry in connections if entry.attempt is Attempt.NO_RESULT]:
        text = f"a connection from node {lost[0].node} to {lost[0].port} timed out, but that node may be the cause"
        hint = "If clients time out too, check the NetworkPolicies, kube-proxy, the nodes' firewalls and the Pod network (CNI)."
        return Hop(PROXY, State.NOT_TESTED, untried or text, _probe(key), hint)
    accepted = [entry for entry in connections if entry.attempt is Attempt.ACCEPTED]
    if accepted:
        ports = sorted({entry.port for entry in accepted})
        text = f"{explanation.announced_by} forwarded connections from node {accepted[0].node} to {join_limited(ports, 5)}"
        if explanation.routers:
            untried = untried or "the way over BGP was not tried"
        if untried:
            return Hop(PROXY, State.NOT_TESTED, f"{text}, but {untried}", _probe(key), data={"ports": ports})
        return Hop(PROXY, State.OK, text, data={"ports": ports})
    if not explanation.announced:
        return Hop(PROXY, State.NOT_TESTED, "no node is known to get its traffic")
    text = untried or "no connection through the IP was confirmed"
    nodes = announcers(key, facts).nodes
    if nodes and nodes <= node_health.forwarding(facts):
        text += f"; the forwarding checks through {join_limited(sorted(nodes), 3)} pass"
    return Hop(PROXY, State.NOT_TESTED, text, _probe(key))


def _endpoints(explanation: Explanation, view: Service | None, facts: Facts) -> Hop:
    if view is None or not facts.has_read("slices", view.key):
        return Hop(ENDPOINTS, State.NOT_TESTED, "they could not be read", _read_more("EndpointSlices"))
    text = endpoints.summary(view, parse_ips(explanation.addresses), facts)
    ready = endpoints.ready_count(view.key, facts)
    state = State.OK if ready or endpoints.is_served(view, facts) else State.FAIL
    return Hop(ENDPOINTS, state, text, data={"ready": ready})


def port_hop(view: Service, port: ServicePort, facts: Facts) -> Hop:
    """Return the hop from a port of a Service to its Pods, without findings."""
    name = pod_ports.name_of(port)
    result = pod_ports.judge(view, port, facts)
    tried = [pod for pod in facts.pod_ports.get(view.key, ()) if pod.port == name]
    data = {"port": port.port, "protocol": port.protocol, "target_ports": sorted({pod.number for pod in tried})}
    hop = Hop(f"port {name}", State.NOT_TESTED, result.detail, _probe(view.key), result.hint, data=data)
    if result.state is pod_ports.PortState.OPEN:
        return replace(hop, state=State.OK, test="")
    has_endpoints = facts.has_read("slices", view.key) and endpoints.is_served(view, facts)
    is_closed = result.state is pod_ports.PortState.CLOSED
    if is_closed or (has_endpoints and port in endpoints.unserved_ports(view, None, None, facts)):
        return replace(hop, state=State.FAIL, test="")
    if facts.has_read("slices", view.key) and not has_endpoints:
        return replace(hop, text="there is no Pod to try", test="")
    if view.key not in facts.pod_ports:
        return replace(hop, test=f"run {pasteable('lbctl explain {}', view.key)} with a kubeconfig")
    if port.protocol == "SCTP":
        return replace(hop, test="connect with an SCTP client")
    return hop


def _summary(explanation: Explanation, hops: Sequence[Hop], remarks: Sequence[Step]) -> tuple[str, str]:
    """Return the status and its sentence. FAIL and UNKNOWN agree with the exit status, and OK needs every hop to pass."""
    names = grouped((hop.state, hop.label) for hop in hops)
    unchecked = not_checked.sentence(names.get(State.NOT_TESTED, []))
    has_hint = any(hop.hint for hop in hops)
    has_warning = any(step.what == "Warning" for step in remarks)
    works = explanation.as_intended and not explanation.broken
    if works and not has_warning and names.keys() <= {State.OK, State.NOT_TESTED}:
        if has_hint:
            return "PARTIAL", f"Connections may fail. {unchecked} See the hint."
        if unchecked:
            return "PARTIAL", f"No fault found, but {unchecked}"
        return "OK", f"Every hop passed. To test the path from outside, {_probe(explanation.service)}."
    sentences = [impact.for_clients(explanation, a_hop_fails=State.FAIL in names)]
    if State.FAIL in names:
        sentences.append(f"Fails at {join_limited(names[State.FAIL], 6)}.")
    if unchecked:
        sentences.append(unchecked)
    if has_warning:
        sentences.append("See the Service's Warning.")
    if has_hint:
        sentences.append("See the hint.")
    if works:
        return "WARN", " ".join(sentences)
    return "FAIL" if explanation.certain else "UNKNOWN", " ".join(sentences)
