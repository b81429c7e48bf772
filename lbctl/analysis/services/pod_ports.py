"""Judges the Pods' side of each port of a Service. Pure; lbctl.facts.pod_ports tries the ports.

No single sign proves that a port is closed. A server need not listen on localhost, a firewall may reject the API server, and a
Pod need not declare its ports. So it takes two signs to fail a port, and one sign is only a hint.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from config.text import join_limited
from lbctl.analysis.findings import Finding
from lbctl.analysis.services import endpoints
from lbctl.facts.model import Attempt, Facts, PodPort
from metallb_py.kube.objects import Service, ServicePort

_OTHER_PROTOCOL: Final = {"TCP": "UDP", "UDP": "TCP"}
_SET_PROTOCOL: Final = "If the server uses UDP, set `protocol: UDP` on the Service's port; the default is TCP."


class PortState(Enum):
    """What the evidence shows about a port."""

    OPEN = auto()
    CLOSED = auto()
    """It is proven to be closed on every Pod that was tried."""
    FAULTY = auto()
    """It is closed on only some Pods, or has the wrong protocol."""
    UNTESTED = auto()


@dataclass(frozen=True, slots=True)
class PortResult:
    """The state of one port, with its explanation."""

    state: PortState
    detail: str = ""
    """Why it counts as OPEN or UNTESTED."""
    finding: Finding | None = None
    """Why it is CLOSED or FAULTY."""
    hint: str = ""
    """A guess with its remedy, for what may also be intended."""


def name_of(port: ServicePort) -> str:
    """Return a port as 80/TCP."""
    return f"{port.port}/{port.protocol}"


def findings(service: Service, facts: Facts) -> Iterator[tuple[Finding, bool]]:
    """Yield the finding of each port, and whether the Service has no working port at all."""
    if not facts.pod_ports.get(service.key):
        return
    results = [judge(service, port, facts) for port in service.spec.ports or ()]
    all_closed = all(result.state is PortState.CLOSED for result in results)
    for result in results:
        if result.finding is not None:
            yield result.finding, all_closed


def through_ip(key: str, port: str, facts: Facts, attempt: Attempt) -> list[str]:
    """Return the nodes whose probes of a port of the external IP had this result."""
    connections = facts.connections.get(key, ())
    return sorted({entry.node for entry in connections if entry.port == port and entry.attempt is attempt})


def is_open(key: str, port: str, facts: Facts) -> bool:
    """Return whether every Pod that was tried accepts connections to its own IP."""
    attempts = {pod.on_ip for pod in facts.pod_ports.get(key, ()) if pod.port == port}
    return attempts == {Attempt.ACCEPTED}


def judge(service: Service, port: ServicePort, facts: Facts) -> PortResult:
    """Return what the attempts, the nodes' probes and the Pods' declarations show about a port."""
    name = name_of(port)
    pods = [pod for pod in facts.pod_ports.get(service.key, ()) if pod.port == name]
    accepted_from = through_ip(service.key, name, facts, Attempt.ACCEPTED)
    refused_from = through_ip(service.key, name, facts, Attempt.REFUSED)
    closed = [pod for pod in pods if _is_closed(pod, refused_through_ip=bool(refused_from))]
    all_closed = bool(closed) and closed == pods
    if closed and not (all_closed and accepted_from):
        state = PortState.CLOSED if all_closed else PortState.FAULTY
        return PortResult(state, finding=_closed_finding(port, closed, all_closed=all_closed))
    unforwarded = _unforwarded(service, port, pods, facts)
    if evidence := _evidence(pods, accepted_from):
        if unforwarded is not None:
            other = f"{unforwarded.number}/{_OTHER_PROTOCOL[port.protocol]}"
            evidence += f"; {unforwarded.pod} also declares {other}, which this IP does not forward"
        gap = _gap(service, name, pods, facts)
        if not gap:
            return PortResult(PortState.OPEN, evidence)
        silent = [pod for pod in pods if Attempt.ACCEPTED not in {pod.on_ip, pod.on_localhost}]
        return PortResult(PortState.UNTESTED, f"{evidence}, but {gap}", hint=_hint(silent))
    if unforwarded is not None and port.protocol == "TCP" and _is_undeclared(unforwarded):
        text = f"port {name} leads to {unforwarded.target}, but Pod {unforwarded.pod} declares only {unforwarded.number}/UDP"
        return PortResult(PortState.FAULTY, finding=Finding("LB067", text, _SET_PROTOCOL, port=name))
    return PortResult(PortState.UNTESTED, _why_untested(port, pods), hint=_hint(pods) or _forwarding_hint(port, unforwarded))


def _is_undeclared(pod: PodPort) -> bool:
    """Return whether the Pod declares ports, and this one is not among them."""
    return bool(pod.declared) and pod.target not in pod.declared


def _is_closed(pod: PodPort, *, refused_through_ip: bool) -> bool:
    if pod.on_ip is Attempt.ACCEPTED:
        return False
    refused_on_ip = pod.on_ip is Attempt.REFUSED and not pod.may_be_filtered
    if pod.on_localhost is Attempt.ACCEPTED:
        return refused_on_ip and refused_through_ip
    if pod.on_localhost is Attempt.REFUSED:
        return refused_on_ip or refused_through_ip
    return refused_on_ip and (refused_through_ip or _is_undeclared(pod))


def _closed_finding(port: ServicePort, closed: Sequence[PodPort], *, all_closed: bool) -> Finding:
    pod = closed[0]
    text = f"port {name_of(port)} leads to {pod.target}, which is closed on Pod {_names(closed)}"
    advice = "Set the Service's targetPort to the port on which the server listens."
    if pod.on_localhost is Attempt.ACCEPTED:
        text += ": the server listens only on localhost"
        advice = "Let the server listen on all addresses (0.0.0.0 or ::)."
    elif not all_closed:
        advice = "Repair those Pods or narrow the Service's selector. A readiness probe of that port keeps traffic from them."
    elif _is_undeclared(pod):
        text += f"; it declares {join_limited(pod.declared, 5)}"
        if f"{pod.number}/UDP" in pod.declared:
            advice = _SET_PROTOCOL
    return Finding("LB067", text, advice, port=name_of(port))


def _names(pods: Sequence[PodPort]) -> str:
    return join_limited([pod.pod for pod in pods], 3)


def _evidence(pods: Sequence[PodPort], accepted_from: Sequence[str]) -> str:
    if on_ip := [pod for pod in pods if pod.on_ip is Attempt.ACCEPTED]:
        return f"{on_ip[0].target} is open on Pod {_names(on_ip)}"
    if accepted_from:
        return f"a Pod accepted a connection from node {accepted_from[0]}"
    inside = [pod for pod in pods if pod.on_localhost is Attempt.ACCEPTED and pod.on_ip is not Attempt.REFUSED]
    if inside:
        return f"{inside[0].target} is open inside Pod {_names(inside)}"
    return ""


def _gap(service: Service, port: str, pods: Sequence[PodPort], facts: Facts) -> str:
    """Return why the evidence does not cover every ready Pod; empty if it does."""
    through_the_ip = {entry.attempt for entry in facts.connections.get(service.key, ()) if entry.port == port}
    if through_the_ip == {Attempt.ACCEPTED} and not facts.untried.get(service.key):
        return ""
    ready = endpoints.ready_count(service.key, facts)
    confirmed = sum(pod.on_ip is Attempt.ACCEPTED for pod in pods)
    if confirmed >= ready:
        return ""
    if not confirmed and not through_the_ip:
        return "only localhost was tried"
    return f"{ready - confirmed} of {ready} endpoints are unconfirmed"


def _why_untested(port: ServicePort, pods: Sequence[PodPort]) -> str:
    if not pods:
        return "no Pod was tried"
    pod = pods[0]
    lead = f"it leads to {pod.target}"
    if port.protocol != "TCP":
        return f"{lead}; the API server cannot forward {port.protocol}"
    if Attempt.REFUSED in {pod.on_localhost, pod.on_ip}:
        return f"{lead}; a refusal could not be confirmed"
    if pod.on_localhost is Attempt.FORBIDDEN:
        return f"{lead}; you lack the permission pods/portforward in its namespace"
    return f"{lead}; the API server did not get through to Pod {pod.pod}"


def _hint(pods: Sequence[PodPort]) -> str:
    for pod in pods:
        if pod.on_localhost is Attempt.ACCEPTED and pod.on_ip is Attempt.REFUSED:
            return (
                f"Pod {pod.pod} accepts {pod.target} on localhost, but refuses the API server. "
                "Unless a firewall or NetworkPolicy does that, let the server listen on all addresses."
            )
        signs = []
        if pod.on_localhost is Attempt.REFUSED:
            signs.append(f"refuses {pod.target} on localhost")
        if pod.on_ip is Attempt.REFUSED:
            signs.append(f"refuses {pod.target} from the API server")
        if _is_undeclared(pod):
            signs.append(f"declares {join_limited(pod.declared, 5)}, but not {pod.target}")
        if signs:
            return f"Pod {pod.pod} {' and '.join(signs)}. If clients fail, correct the Service's targetPort or protocol."
    return ""


def _unforwarded(service: Service, port: ServicePort, pods: Sequence[PodPort], facts: Facts) -> PodPort | None:
    """Return a Pod that declares the port's number in the other protocol, unless some Service has that protocol too."""
    other = _OTHER_PROTOCOL.get(port.protocol)
    declaring = [pod for pod in pods if f"{pod.number}/{other}" in pod.declared]
    if not declaring:
        return None
    for sibling in facts.visible_services:
        same_pods = sibling.metadata.namespace == service.metadata.namespace and sibling.spec.selector == service.spec.selector
        same_ip = sibling.status.load_balancer.ingress == service.status.load_balancer.ingress
        has_port = any(entry.protocol == other and entry.port == port.port for entry in sibling.spec.ports or ())
        if same_pods and same_ip and has_port:
            return None
    return declaring[0]


def _forwarding_hint(port: ServicePort, pod: PodPort | None) -> str:
    if pod is None:
        return ""
    other = _OTHER_PROTOCOL[port.protocol]
    return (
        f"Pod {pod.pod} declares {pod.number}/{other}, but this IP forwards only {name_of(port)}. "
        f"If clients use {other}, add the port with `protocol: {other}` to the Service."
    )
