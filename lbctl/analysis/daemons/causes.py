"""Finds out why a speaker is not ready or not in the memberlist cluster. Pure.

The speaker's own error, the Node's conditions and addresses, and the node's routes come first. A firewall cannot be seen from
here, so it is only a guess, for speakers that have no other cause.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from datetime import datetime
from functools import lru_cache
from ipaddress import ip_address
from typing import Final

from config.codes import CODES
from config.model import IPAddress
from lbctl.analysis.daemons.members import Member, members
from lbctl.analysis.findings import Finding, key_mismatches
from lbctl.analysis.nodes import interfaces, node_addresses, routing
from lbctl.analysis.services.announcements import LIVE_STATES, condition
from lbctl.facts.model import Daemon, Facts, Transition
from lbctl.output.shell import pasteable
from metallb_py.kube.objects import Node
from metallb_py.status.speaker import SpeakerStatus

_BIND_ERROR_CODES: Final = {"EADDRINUSE": "LB061", "EADDRNOTAVAIL": "LB059"}
_NOT_READY_S: Final = 120
"""By then a dead node is NotReady, so an older Event is about another outage."""
_WAIT: Final = CODES["LB156"].remedy


def pod_findings(facts: Facts) -> Iterator[Finding]:
    """Yield the controller and speaker Pods that are missing or not ready."""
    if facts.daemons is None:
        return
    controllers = facts.daemons_of("controller")
    if not controllers:
        yield Finding("LB050", f"no controller Pod found in namespace {facts.lb_namespace}")
    elif not any(pod.ready for pod in controllers):
        starting = [pod for pod in controllers if pod.transition is Transition.STARTING]
        is_expected = any(_in_transition(pod, facts) for pod in starting)
        yield Finding("LB050", no_controller(facts), _WAIT if is_expected else "")
    speakers = facts.daemons_of("speaker")
    if not speakers:
        yield Finding(
            "LB054",
            f"no speaker Pod found in namespace {facts.lb_namespace}",
            f"Run {pasteable('kubectl describe daemonsets -n {}', facts.lb_namespace)}, and check the Events, "
            "tolerations and nodeSelector.",
            advisory=facts.only_allocates,
        )
    unready = list(_unready_speakers(facts))
    yield from unready
    none_is_ready = bool(speakers) and not any(pod.ready for pod in speakers)
    if none_is_ready and all(finding.advisory for finding in unready):
        yield Finding("LB054", f"no speaker Pod is ready in namespace {facts.lb_namespace}", _WAIT)


def speaker_findings(facts: Facts) -> list[Finding]:
    """Return why speakers are not members or not ready."""
    return list(dict.fromkeys((*memberlist_findings(facts), *_unready_speakers(facts))))


def _unready_speakers(facts: Facts) -> Iterator[Finding]:
    for pod in facts.daemons_of("speaker"):
        if not pod.ready:
            yield visible(facts).get(pod.home) or _not_ready(pod, facts).on(pod.home)


def no_controller(facts: Facts) -> str:
    """Return that no controller is ready, with the cause if a Pod or its Node shows one."""
    text = f"no controller Pod is ready in namespace {facts.lb_namespace}"
    for pod in facts.daemons_of("controller"):
        node_down = _node_down(pod.node, facts)
        cause = pod.problem if node_down is None else node_down.text
        if cause:
            return f"{text}: {cause}"
    return text


def _in_transition(pod: Daemon, facts: Facts) -> Finding | None:
    """Return a warning if a Pod is only starting or stopping, on a node that is up."""
    if not facts.is_in_transition(pod) or _node_down(pod.node, facts):
        return None
    text = f"{pod.component} Pod {pod.pod} ({pod.home or 'unscheduled'}) is {pod.transition}"
    why = _why_not_ready(pod, facts) if pod.component == "speaker" else pod.problem
    if why and pod.transition is Transition.STARTING:
        status = facts.speaker(pod.node)
        if status.has_lost_session and why == status.not_ready:  # The speaker has stopped waiting, and calls it a fault.
            return None
        text += f": {why}"
    return Finding("LB156", text, advisory=True).seen_at(pod.home, f"{pod.transition}: {why}")


def _not_ready(pod: Daemon, facts: Facts) -> Finding:
    text = f"speaker Pod {pod.pod} ({pod.home or 'unscheduled'}) is not ready"
    if why := _why_not_ready(pod, facts):
        text += f": {why}"
    return Finding("LB054", text).seen_at(pod.home, f"not ready: {why}")


def _why_not_ready(pod: Daemon, facts: Facts) -> str:
    if pod.problem:
        return pod.problem
    status = facts.speaker(pod.node)
    if status.world is not None and status.world.waiting_for:
        return f"it cannot list {', '.join(status.world.waiting_for)}"
    if status.gossip is not None and status.gossip.hold:
        return status.gossip.hold
    return status.not_ready or ""


def bind_errors(facts: Facts) -> list[Finding]:
    """Return the speakers whose memberlist port another program has."""
    return [cause for cause in visible(facts).values() if cause.code == "LB061"]


def memberlist_findings(facts: Facts) -> list[Finding]:
    """Return why speakers are missing from the memberlist cluster."""
    causes = visible(facts)
    with_other_key: set[str] = set()
    for gossip in facts.sections(lambda status: status.gossip).values():
        with_other_key.update(gossip.other_key)
    findings = list(causes.values())
    findings += (Finding("LB053", text) for text in key_mismatches(facts.statuses))
    explained = causes.keys() | with_other_key
    for member in members(facts):
        # A speaker that is cut off itself misses all others, which says nothing about them.
        observers = _missed_by(member, facts) - explained
        if member.node in explained or not observers:
            continue
        wrong_routes = [_wrong_route(member.node, observer, facts) for observer in sorted(observers)]
        findings += filter(None, wrong_routes)
        if None in wrong_routes:
            finding = Finding("LB055", f"memberlist state of {member.node}: {member.state}")
            findings.append(finding.on(member.node).seen_at(member.node, "missed"))
    return list(dict.fromkeys(findings))


def _wrong_route(first: str, second: str, facts: Facts) -> Finding | None:
    """Return the route of either node that keeps its speaker from the other."""
    for node, peer in (sorted((first, second)), sorted((first, second), reverse=True)):
        node_routing = routing.by_node(facts).get(node)
        gossip = facts.speaker(peer).gossip
        if node_routing is None or gossip is None or not gossip.address:
            continue
        if finding := routing.to_node(node_routing, f"the speaker on {peer}", ip_address(gossip.address)):
            return replace(finding, nodes=frozenset({node, peer}))
    return None


def _missed_by(member: Member, facts: Facts) -> frozenset[str]:
    """Return the speakers that have lost a member, although it has a Pod."""
    has_no_pod = facts.daemons is not None and not member.pod
    if member.gossip is None or has_no_pod:
        return frozenset()
    observers = [nodes for state, nodes in member.gossip.items() if state not in LIVE_STATES]
    return frozenset[str]().union(*observers)


@lru_cache(maxsize=2)
def visible(facts: Facts) -> Mapping[str, Finding]:
    """Return the cause for each node whose speaker does not work, as far as one can be seen."""
    pods = {pod.home: pod for pod in facts.daemons_of("speaker")}
    causes = {}
    for member in members(facts):
        name = member.node
        status = facts.speaker(name)
        pod = pods.get(name)
        missed = bool(_missed_by(member, facts))
        unready = pod is not None and not pod.ready
        cause = _bind_error(name, status)
        if cause is None and (missed or unready):
            cause = _cut_off(name, status) or _node_down(name, facts)
        if cause is None and pod is not None:
            cause = _in_transition(pod, facts)
        if cause is None and missed:
            cause = node_addresses.problems(facts).get(name)
        if cause is None and missed and pod is not None:
            cause = _not_running(pod, facts)
        if cause is not None:
            causes[name] = cause if cause.nodes else cause.on(name)
    return causes


def in_rollout(facts: Facts) -> frozenset[str]:
    """Return the nodes whose speaker is starting or stopping, and shows no fault."""
    return frozenset(node for node, cause in visible(facts).items() if cause.code == "LB156")


def nodes_down(facts: Facts) -> list[Finding]:
    """Return a finding for each speaker's node that is NotReady or does not answer."""
    return [cause for cause in visible(facts).values() if cause.code == "LB057"]


def _bind_error(name: str, status: SpeakerStatus) -> Finding | None:
    error = None if status.gossip is None else status.gossip.bind_error
    if error is None:
        return None
    code = _BIND_ERROR_CODES.get(error.errno, "LB054")
    return Finding(code, f"on {name}, {error.message}").seen_at(name, error.errno)


def _cut_off(name: str, status: SpeakerStatus) -> Finding | None:
    """Return the cause if the address that a speaker uses for memberlist is gone, or has no link."""
    gossip = status.gossip
    if gossip is None:
        return None
    if lost := gossip.lost_address:
        return Finding("LB059", f"node {name} is cut off: {lost}")
    if not gossip.address:
        return None
    links = interfaces.in_subnet(status.interfaces or {}, gossip.address)
    cause = interfaces.without_carrier(name, links)
    return Finding("LB073", cause) if cause else None


def _node_down(name: str, facts: Facts) -> Finding | None:
    """Return the cause if a Node is NotReady; None if the node is evidently up, as its kubelet and its speaker still report."""
    node = _nodes(facts).get(name)
    ready = condition(node, "Ready")
    if node is None or ready is None or ready.status == "True":
        return None
    if ready.status == "False" and name in facts.speakers:
        return None
    since = f" since {ready.last_transition_time}" if ready.last_transition_time else ""
    for address in node_addresses.ips_of(node, "InternalIP"):  # Nodes behind one NAT share their ExternalIP.
        if heirs := _ready_by_address(facts).get(address):
            return Finding("LB058", f"node {name} is NotReady{since}, and node {heirs[0]} now has its address {address}")
    why = ready.message or ready.reason or ready.status
    return Finding("LB057", f"node {name} is NotReady{since}: {why.rstrip('.')}").seen_at(name, why)


def _not_running(pod: Daemon, facts: Facts) -> Finding | None:
    """Return the cause if a speaker has not started memberlist, or its node has died and is not NotReady yet."""
    gossip = facts.speaker(pod.node).gossip
    memberlist_started = gossip is not None and bool(gossip.members)
    if not pod.ready and not memberlist_started:
        return _not_ready(pod, facts)
    if pod.node in facts.silent:
        return Finding("LB057", f"node {pod.node} answers neither the other speakers nor lbctl, but is not NotReady yet")
    for event in facts.visible_events:
        is_about_node = event.reason == "PodsMarkedNotReady" and event.object == f"Node {pod.node}"
        if not is_about_node or pod.node in facts.speakers:
            continue
        age_s = facts.read_at - datetime.fromisoformat(event.at).timestamp()
        if age_s < _NOT_READY_S:
            votes, _, _ = event.note.partition(".")
            return Finding("LB057", f"node {pod.node} is not NotReady yet, but {votes}")
    return None


@lru_cache(maxsize=2)
def _nodes(facts: Facts) -> Mapping[str, Node]:
    nodes = facts.nodes or ()
    return {node.metadata.name: node for node in nodes}


@lru_cache(maxsize=2)
def _ready_by_address(facts: Facts) -> Mapping[IPAddress, list[str]]:
    names: dict[IPAddress, list[str]] = {}
    for node in facts.nodes or ():
        ready = condition(node, "Ready")
        if ready is not None and ready.status == "True":
            for address in node_addresses.ips_of(node, "InternalIP"):
                names.setdefault(address, []).append(node.metadata.name)
    return names
