"""Compares what a client saw with what the cluster says, and names the likely cause. Pure.

The steps follow a packet: the route, ARP or NDP, the neighbor cache, TCP. The first that fails explains the later ones.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from ipaddress import ip_address, ip_network
from typing import Final

from cli.analysis.findings import Finding
from cli.client_probe.model import Observation, Outcome, Path
from cli.client_probe.target import Port, Target
from config.text import join_limited

_EXPLAIN_NO_RESOLUTION: Final = frozenset({"LB009", "LB047", "LB068", "LB073"})
_EXPLAIN_SILENCE: Final = frozenset({"LB009", "LB068", "LB073", "LB074", "LB075", "LB088", "LB089"})
"""The warnings of `lbctl explain` that become the cause once a client sees the symptom."""
_BEHIND_THE_NODE: Final = frozenset({"LB021", "LB067", "LB069"})
"""The findings that cannot keep a node from answering ARP or NDP."""


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result for one IP: OK, WARN, FAIL or UNKNOWN, and one sentence that says why."""

    status: str
    summary: str
    findings: tuple[Finding, ...] = ()
    warnings: tuple[Finding, ...] = ()
    skipped: tuple[str, ...] = ()


def judge(seen: Observation, target: Target) -> Verdict:
    """Return the verdict. It is OK only if connections were accepted and nothing was skipped."""
    skipped = (*seen.skipped, *_not_checked(seen, target))
    works = seen.outcomes == {Outcome.ACCEPTED}
    stale = _stale_entry(seen, target)
    first = _route(seen, target) or _resolution(seen, target) or (None if Outcome.ACCEPTED in seen.outcomes else stale)
    findings = [first] if first else list(dict.fromkeys(filter(None, (_port(one, seen, target) for one in seen.ports))))
    warnings = (stale,) if stale and first is None else ()
    if not seen.ports:  # Nothing here can confirm or refute what the cluster reports.
        findings = findings or list(target.findings)
    if findings:
        return Verdict("FAIL", f"Likely cause: {findings[0].text}", tuple(findings), warnings, skipped)
    passed = [f"{who(seen.replies[0], target)} answers {seen.protocol}"] if seen.replies else []
    if works:
        passed.append(f"connections from this machine to TCP port {join_limited(list(map(str, seen.ports)), 5)} are accepted")
    if not passed:
        return Verdict("UNKNOWN", "too little could be checked", skipped=skipped)
    return Verdict("WARN" if skipped or warnings else "OK", ", and ".join(passed), (), warnings, skipped)


def who(mac: str, target: Target) -> str:
    """Return whose MAC address this is, as far as the cluster tells."""
    node = target.nodes_by_mac.get(mac)
    if node is None:
        return f"{'a foreign' if target.all_macs_known else 'an unidentified'} host ({mac})"
    return f"{'the announcing node' if node == target.owner else 'node'} {node} ({mac})"


def _own_node(seen: Observation, target: Target) -> str | None:
    """Return the name of this machine if it is a node."""
    return None if seen.route is None else target.nodes_by_ip.get(seen.route.source)


def _knows_owner(target: Target) -> bool:
    return target.owner in target.nodes_by_mac.values()


def _not_checked(seen: Observation, target: Target) -> Iterator[str]:
    path = seen.route and seen.route.path
    if path is Path.NONE:
        return
    if node := _own_node(seen, target):
        yield f"the network: this machine is node {node}, whose own connections go straight to the endpoints"
    elif path is Path.LOCAL:
        yield "the network: this machine has the IP itself, as nodes do with kube-proxy in IPVS mode"
    if seen.replies and not _knows_owner(target):
        yield "whether the right node answers: no speaker that could be queried announces this IP"
    if target.other_ports:
        yield f"port {join_limited(target.other_ports, 5)}: only TCP ports are tried"
    elif not seen.ports:
        yield "TCP: no port is known; name one with --port"


def _route(seen: Observation, target: Target) -> Finding | None:
    path = seen.route and seen.route.path
    if path is Path.NONE:
        return Finding("LB100", f"this machine has no unicast route to {seen.address}")
    if path is Path.LOCAL and target.services and not target.findings and seen.outcomes - {Outcome.ACCEPTED}:
        advice = (
            "If this machine is a node, probe from another one. Otherwise remove the IP from this machine or from the pool."
        )
        return Finding("LB071", f"this machine has {seen.address} itself, so it connects to itself", advice)
    return None


def _resolution(seen: Observation, target: Target) -> Finding | None:
    """Judge who answers ARP or NDP. Without requests of our own, the kernel's failure to resolve the IP counts."""
    if seen.neighbor is None:
        return None
    unresolved = seen.replies is None and seen.ports and seen.neighbor.state in {"FAILED", "INCOMPLETE"}
    if (seen.replies == () or unresolved) and not _own_node(seen, target):
        return _nobody(seen, target)
    hosts = {target.nodes_by_mac.get(mac, mac): who(mac, target) for mac in seen.replies or ()}
    if len(hosts) > 1:
        text = f"{len(hosts)} hosts answer {seen.protocol} for {seen.address}: {join_limited(list(hosts.values()), 4)}"
    elif hosts and _knows_owner(target) and target.owner not in hosts:
        text = f"{min(hosts.values())} answers {seen.protocol} for {seen.address} instead of node {target.owner}"
    elif hosts and (unannounced := _reported(target, frozenset())) and target.owner is None:
        return replace(unannounced, text=f"{unannounced.text}; {min(hosts.values())} answers {seen.protocol} for the IP")
    else:
        return None
    known = next((one for one in (*target.findings, *target.warnings) if one.code in {"LB041", "LB060", "LB091"}), None)
    return Finding("LB071", f"{text}; {known.text}", known.remedy) if known else Finding("LB071", text)


def _nobody(seen: Observation, target: Target) -> Finding:
    text = f"nobody answers {seen.protocol} for {seen.address}"
    if known := _reported(target, _EXPLAIN_NO_RESOLUTION):
        return replace(known, text=f"{text}: {known.text}")
    path = f"this machine shares a VLAN with the nodes, and that no switch, hypervisor or access point drops {seen.protocol}"
    if target.owner:
        return Finding("LB070", f"{text}, although node {target.owner} announces it", f"Check that {path}.")
    return Finding("LB070", text, f"Run `lbctl who {seen.address}` to see whether it is announced. If so, check that {path}.")


def _reported(target: Target, warnings: frozenset[str]) -> Finding | None:
    """Return the cluster's own explanation of a symptom. The last finding is the most basic one."""
    failures = (one for one in reversed(target.findings) if one.code not in _BEHIND_THE_NODE)
    return next(failures, None) or next((one for one in target.warnings if one.code in warnings), None)


def _stale_entry(seen: Observation, target: Target) -> Finding | None:
    if seen.neighbor is None or seen.route is None or not (mac := seen.neighbor.mac):
        return None
    if seen.replies and mac not in seen.replies:
        truth = f"{who(seen.replies[0], target)} answers {seen.protocol}"
    elif seen.replies is None and _knows_owner(target) and target.nodes_by_mac.get(mac) != target.owner:
        truth = f"node {target.owner} announces it; the entry is stale, or another host answers too"
    else:
        return None
    advice = f"Run `ip neighbour del {seen.address} dev {seen.route.interface}`."
    if "PERMANENT" not in seen.neighbor.state:
        advice += " If this recurs after each failover, this machine misses or ignores the new node's announcements."
    return Finding("LB101", f"this machine's neighbor cache sends {seen.address} to {mac}, but {truth}", advice)


def _port(number: int, seen: Observation, target: Target) -> Finding | None:
    outcomes, port = seen.ports[number], target.ports.get(number, Port())
    failed = [one for one in outcomes if one is not Outcome.ACCEPTED]
    if not failed:
        return None
    routed = seen.route is not None and seen.route.path is Path.ROUTED
    if routed and set(outcomes) == {Outcome.ACCEPTED, Outcome.UNREACHABLE}:
        text = f"{len(failed)} of {len(outcomes)} connections to port {number} take a path that reports the IP as unreachable"
        return Finding(
            "LB100", text, "Check that every router on the way has a route to the IP, and every node one to the endpoints."
        )
    if Outcome.ACCEPTED in outcomes:
        advice = "Connect to each endpoint from the announcing node. If all answer, look for packet loss on the way."
        return Finding(
            "LB072",
            f"{len(failed)} of {len(outcomes)} connections to port {number} fail, as when only some endpoints work",
            advice,
        )
    if (target.ports or target.other_ports) and number not in target.ports:
        return Finding(
            "LB072",
            f"{number} is not a TCP port of {' or '.join(target.services)}",
            "Use a port from spec.ports, or add this one.",
        )
    for one in (*target.findings, *target.warnings):
        if one.code == "LB069" or (one.code == "LB067" and one.text.startswith(f"port {number}/TCP ")):
            return one
    if Outcome.REFUSED in failed:
        no_endpoint = next((one for one in target.findings if one.code in {"LB012", "LB021"}), None)
        return no_endpoint or Finding("LB072", f"port {number} is closed: connections are refused", port.advice)
    if seen.route is not None and not _admits(port, seen.route.source):
        return Finding(
            "LB103", f"{seen.route.source} is not in spec.loadBalancerSourceRanges ({join_limited(port.source_ranges, 5)})"
        )
    if Outcome.ACCEPTED in seen.outcomes:
        advice = "Check the firewall rules and NetworkPolicies for this port."
        return Finding("LB102", f"port {number} is filtered: it cannot be reached, while another port can", advice)
    if known := _reported(target, _EXPLAIN_SILENCE):
        return known
    if Outcome.UNREACHABLE in failed:
        return Finding("LB100", f"a router or firewall reports port {number} of {seen.address} as unreachable")
    text = f"port {number} stays silent, so requests or replies are lost"
    if routed and seen.route is not None:
        advice = "Probe from the nodes' subnet too. If that works, check the routers and firewalls between, and the node's route back to this machine."
        return Finding("LB102", f"{text} on the path through {seen.route.gateway or seen.route.interface}", advice)
    return Finding("LB102", f"{seen.protocol} is answered, but {text}" if seen.replies else text)


def _admits(port: Port, source: str) -> bool:
    """kube-proxy applies only the ranges of the client's own family."""
    with suppress(ValueError):
        client = ip_address(source)
        ranges = [net for one in port.source_ranges if (net := ip_network(one.strip(), strict=False)).version == client.version]
        return not ranges or any(client in one for one in ranges)
    return True
