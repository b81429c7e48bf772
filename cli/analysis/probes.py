"""Plans the network probes of `lbctl doctor` and evaluates their results. Pure; cli.facts.probe_client sends them.

Each IP is probed from a node that does not announce it, as a client would reach it. What was not probed or is inconclusive is
listed as not checked, and is never a finding. Silence without a visible cause is a warning, since a network need not admit the nodes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from ipaddress import ip_address
from typing import Any

from cli.analysis import endpoints, interfaces, reachability
from cli.analysis.advice import fitted
from cli.analysis.checks import CheckResult
from cli.analysis.findings import Finding, by_severity
from cli.facts.model import Facts
from config.networks import Networks
from config.text import join_limited
from kube.objects import Service, ServicePort
from speaker.layer2.probe.policy import MAX_TARGETS

ProbeResult = Mapping[str, Any]
GROUP, CLAIM = "Services", "the right node answers for each address, and its port accepts connections"
TITLE = "from another node, layer 2 IPs resolve to the announcing node, and their TCP ports accept connections"
_CONFIRM = "The network may treat nodes differently, so run `lbctl probe` on a client. If that fails too:"


@dataclass(frozen=True, slots=True)
class Probe:
    """An ARP/NDP probe for a Service's IP, which `owner` announces, and a TCP connection to `port` unless that is 0."""

    service: str
    address: str
    port: int
    owner: str


@dataclass(frozen=True, slots=True)
class ProbePlan:
    """The probes for each node, and what is skipped, with the reason."""

    probes: Mapping[str, Sequence[Probe]]
    left_out: tuple[str, ...] = ()


def plan(facts: Facts, probers: Sequence[str], only: str | None = None) -> ProbePlan:
    """Distribute the layer 2 IPs, or `only` those of one Service, over the nodes that can probe. None probes its own IPs."""
    if facts.layer2 is None or facts.services is None:
        return ProbePlan({}, ("cannot read Services or ServiceL2Statuses",))
    announcing = Counter(one.service for one in facts.layer2)
    owners = {
        one.service: one.node for one in facts.layer2 if announcing[one.service] == 1
    }  # The others are failing over, or LB041.
    reach = reachability.networks(facts)
    wanted: list[tuple[int, Probe]] = []
    untested: dict[str, list[str]] = {}
    for service in facts.services:
        if (owner := owners.get(service.key)) is not None and only in {None, service.key}:
            for ip in filter(None, (one.ip for one in service.status.load_balancer.ingress or ())):
                if ip not in facts.speakers.get(owner, {}).get("plan", {}).get("owned", {ip}):
                    untested.setdefault("its node does not answer for it", []).append(ip)
                    continue
                unserved = endpoints.unserved_ports(service, 6 if ":" in ip else 4, owner, facts)
                ports = _ports(service, unserved, untested) or [0]
                wanted += ((rank, Probe(service.key, ip, port, owner)) for rank, port in enumerate(ports))
    probes: dict[str, list[Probe]] = {}
    unreachable: set[str] = set()
    too_many: list[int] = []
    for rank, probe in sorted(wanted, key=lambda one: one[0]):  # Every IP gets a probe before any gets a second.
        nodes = [one for one in probers if one != probe.owner and _reaches(reach.get(one), probe.address)]
        if free := [one for one in nodes if len(probes.get(one, ())) < MAX_TARGETS]:
            hosts = endpoints.ready_nodes(probe.service, facts)
            probes.setdefault(min(free, key=lambda one: (hosts == {one}, len(probes.get(one, ())), one)), []).append(probe)
        elif nodes:
            too_many.append(rank)
        else:
            unreachable.add(probe.address)
    left_out = [f"{len(unreachable)} IPs: no other node with a speaker is on their subnet"] if unreachable else []
    for count, what in ((too_many.count(0), "IPs"), (len(too_many) - too_many.count(0), "ports")):
        left_out += [f"{count} more {what}: each node probes at most {MAX_TARGETS}"] if count else []
    if wanted and (routed := sorted({one.service for one in facts.bgp or ()} - announcing.keys())):
        untested["advertised only over BGP"] = routed
    left_out += (f"{join_limited(list(dict.fromkeys(some)), 5)}: {why}" for why, some in untested.items())
    return ProbePlan(probes, tuple(left_out))


def _ports(service: Service, unserved: Container[ServicePort], untested: dict[str, list[str]]) -> list[int]:
    """Return the ports of a Service that a node can try, and add the others to `untested` under their reason."""
    found = []
    for one in service.spec.ports or ():
        if one in unserved:
            why = "no endpoint has the port (LB067)"
        elif one.protocol != "TCP":
            why = "only TCP ports are tried"
        elif service.spec.load_balancer_source_ranges:
            why = "loadBalancerSourceRanges may exclude the nodes"
        else:
            found.append(one.port)
            continue
        untested.setdefault(why, []).append(f"{service.key} port {one.port}/{one.protocol}")
    return found


def _reaches(networks: Networks | None, address: str) -> bool:
    """Return whether a node is on the IP's subnet; True if its subnets are unknown."""
    return networks is None or any(ip_address(address) in network for _, network in networks)


def evaluate(facts: Facts, probed: Sequence[tuple[str, Probe, ProbeResult]], left_out: Sequence[str] = ()) -> CheckResult:
    """Return the check result for the probes, each given with the probing node and its result."""
    findings: list[Finding] = []
    inconclusive: Counter[str] = Counter()
    answered = {node for node, _, result in probed if _said(result) in {"accepted", "refused"}}
    for node, probe, result in probed:
        if "refusal" in result:
            inconclusive[f"probe from node {node} failed: {result['refusal']}"] += 1
        elif error := (result.get("connection") or {}).get("error"):
            inconclusive[f"TCP probe from node {node} failed: {error}"] += 1
            findings += _findings(facts, node, probe, result) if _is_conclusive(facts, probe, result) else ()
        elif not _is_conclusive(facts, probe, result):
            inconclusive[f"who replied: the speaker on node {probe.owner} does not report its MAC addresses"] += 1
        else:
            found = list(_findings(facts, node, probe, result))
            timed_out = [one.code for one in found] == ["LB072"] and _said(result) == "nothing"
            if timed_out and (doubt := _doubt_about_timeout(facts, node, probe, answered)):
                inconclusive[f"{probe.service}: port {probe.port} did not answer node {node}, but {doubt}"] += 1
            else:
                findings += (fitted(one, facts, facts.service(probe.service)) for one in found)
    missing = (*left_out, *inconclusive)
    skipped = "" if probed or missing else "no IP is announced over layer 2"
    failures, warnings = by_severity(findings)
    return CheckResult(
        GROUP,
        CLAIM,
        failures,
        warnings=tuple(replace(warning, advice=f"{_CONFIRM} {warning.remedy}") for warning in warnings),
        known=len(probed) > inconclusive.total() or not missing,
        left_out=missing,
        skipped=skipped,
        title=TITLE,
    )


def uncontested(probed: Sequence[tuple[str, Probe, ProbeResult]]) -> frozenset[str]:
    """Return the IPs for which only speakers replied."""
    return frozenset(
        probe.address
        for _, probe, result in probed
        if result.get("replies") and all(one.get("node") for one in result["replies"])
    )


def accepted(probed: Sequence[tuple[str, Probe, ProbeResult]]) -> frozenset[str]:
    """Return the IPs that accepted a connection."""
    return frozenset(probe.address for _, probe, result in probed if _said(result) == "accepted")


def _said(result: ProbeResult) -> str | None:
    return (result.get("connection") or {}).get("said")


def _doubt_about_timeout(facts: Facts, node: str, probe: Probe, answered: Container[str]) -> str:
    """Return why a timeout may be the probing node's doing, as with an eBPF data plane; empty if it counts."""
    if node not in answered and not facts.speakers.get(node, {}).get("probes", {}).get("ever_answered"):
        return "no SYN from that node was ever answered: its CNI may intercept them"
    if endpoints.ready_nodes(probe.service, facts) == {node}:
        return "all endpoints are on that node: its CNI may keep their replies"
    return ""


def _is_conclusive(facts: Facts, probe: Probe, result: ProbeResult) -> bool:
    known = result.get("all_known") or interfaces.macs(probe.owner, facts)
    return bool(known) or all(one.get("node") for one in result["replies"])


def _findings(facts: Facts, node: str, probe: Probe, result: ProbeResult) -> Iterator[Finding]:
    owner, own = probe.owner, interfaces.macs(probe.owner, facts)
    about = f"{probe.service}: {probe.address}"
    replies: Sequence[ProbeResult] = result["replies"]
    if not replies:
        text = f"{about} is announced by node {owner}, but an ARP/NDP probe from node {node} got no reply"
        yield _no_carrier(facts, node, probe) or Finding("LB070", text, advisory=True)
        return
    expected = [one for one in replies if one.get("node") == owner or one["mac"] in own]
    unexpected = [one for one in replies if one not in expected]
    for one in unexpected:
        who = f"node {one['node']} ({one['mac']})" if one.get("node") else f"a foreign host with MAC {one['mac']}"
        text = f"{about} is announced by node {owner}, but {who} replies {'too' if expected else 'instead'}"
        proxied = not expected and not one.get("node") and _said(result) == "accepted"
        yield Finding("LB071", f"{text}, as with proxy ARP" if proxied else text, advisory=proxied)
    if _said(result) == "refused" and not unexpected:
        yield Finding("LB072", f"{about} port {probe.port} refuses connections (probed from node {node})")
    if _said(result) == "nothing" and not unexpected:
        text = f"{about} port {probe.port} times out (probed from node {node})"
        yield _dropped(facts, probe, expected[0]["mac"]) or Finding("LB072", text, advisory=True)


def _no_carrier(facts: Facts, prober: str, probe: Probe) -> Finding | None:
    """Explain an unanswered probe by a lost link, on the owner or on the node that probed."""
    announcing = interfaces.announcing(probe.owner, probe.address, facts)
    for node, some in ((probe.owner, announcing), (prober, interfaces.of_node(prober, facts))):
        facing = interfaces.facing(some, probe.address)
        if facing and not any(one["carrier"] for one in facing.values()):
            cause = f"{', '.join(facing)} of node {node} has no carrier"
            text = f"{probe.service}: {probe.address} is unreachable from node {prober}: {cause}"
            return Finding("LB073", text, advisory=node == prober)
    return None


def _dropped(facts: Facts, probe: Probe, mac: str) -> Finding | None:
    """Explain an unanswered SYN by a setting of the interface that answered ARP or NDP."""
    used = {name: one for name, one in interfaces.announcing(probe.owner, probe.address, facts).items() if one["mac"] == mac}
    found = interfaces.drops(probe.owner, probe.address, used, facts, from_subnet=True)
    return found and replace(found, text=f"{probe.service}: {found.text}")
