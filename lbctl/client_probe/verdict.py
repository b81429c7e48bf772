"""Compares what a client saw with what the cluster says, and names the likely cause. Pure.

The steps follow a packet: the route, ARP or NDP, the neighbor cache, the ports. The first that fails explains the later ones.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from config.codes import Symptom
from config.text import join_limited
from lbctl.analysis.findings import Finding, by_severity
from lbctl.client_probe import port_causes
from lbctl.client_probe.model import Observation, Outcome, Path, Route
from lbctl.client_probe.target import ASSUMED_PATHS, Port, Target
from lbctl.output.shell import pasteable


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result for one IP: OK, WARN, FAIL or UNKNOWN, and one sentence that says why."""

    status: str
    summary: str
    findings: tuple[Finding, ...] = ()
    warnings: tuple[Finding, ...] = ()
    skipped: tuple[str, ...] = ()


def judge(seen: Observation, target: Target) -> Verdict:
    """Return the verdict. It is OK only if the Service has answered, and nothing was skipped that can be tested."""
    gaps = (*seen.skipped, *_not_checked(seen, target))
    skipped = tuple(dict.fromkeys((*gaps, *_untestable(seen, target))))
    findings, warnings = by_severity(_causes(seen, target))
    if findings:
        lead = "Likely cause" if len(findings) == 1 else f"Likely cause, of {len(findings)} that fit"
        return Verdict("FAIL", f"{lead}: {findings[0].text}", findings, warnings, skipped)
    if seen.outcomes - {Outcome.ACCEPTED}:
        return Verdict("WARN", "this node's own connections time out, but a client's may work", (), warnings, skipped)
    passed = []
    if seen.replies:
        passed.append(f"{target.who(seen.replies[0])} answers {seen.protocol}")
    count = sum(len(outcomes) for outcomes in seen.ports.values())
    if count:
        ports = join_limited([str(port) for port in seen.ports], 5)
        passed.append(f"all {count} connections from this machine to TCP port {ports} are accepted")
    if answering := seen.answering_udp_ports:
        passed.append(f"UDP port {join_limited([str(port) for port in answering], 5)} replies")
    if not passed:
        return Verdict("UNKNOWN", "too little could be checked", skipped=skipped)
    is_covered = not gaps if count else not skipped  # Without a TCP connection, even what no probe can show counts as a gap.
    status = "OK" if is_covered and not warnings else "WARN"
    return Verdict(status, ", and ".join(passed), (), warnings, skipped)


def _causes(seen: Observation, target: Target) -> Iterator[Finding]:
    for step in (_route, _unused, _resolution, _stale_entry):
        findings = list(step(seen, target))
        yield from findings
        if not all(finding.advisory for finding in findings):
            return
    # A firewall or loadBalancerSourceRanges need not admit the nodes.
    innocent = _on_node(seen, target) and seen.outcomes == {Outcome.SILENT} and not target.findings
    for number in seen.ports:
        yield from (replace(finding, advisory=innocent) for finding in port_causes.find(number, seen, target))
    for number, datagrams in seen.udp.items():
        innocent = _on_node(seen, target) and not datagrams.rejected
        yield from (replace(finding, advisory=innocent) for finding in port_causes.find_udp(number, seen, target))
    if seen.outcomes <= {Outcome.ACCEPTED}:  # Only a connection can refute what the cluster reports, and only for this client.
        refuted = bool(seen.ports or seen.answering_udp_ports)
        yield from (replace(finding, advisory=refuted) for finding in target.findings)


def may_have_moved(seen: Observation, before: Target, after: Target) -> bool:
    """Return whether the IP changed nodes during a probe. Two replies suggest that too, unless one is known to be foreign."""
    replies = set(seen.replies or ())
    foreign = before.all_macs_known and not replies <= before.nodes_by_mac.keys()
    announcers_changed = before.owner != after.owner or before.routers != after.routers
    return announcers_changed or (len(replies) > 1 and not foreign)


def after_move(first: Observation, seen: Observation, target: Target) -> Verdict:
    """Return the verdict of a repeated probe, with a warning if what the first one saw is gone."""
    verdict = judge(seen, target)
    if verdict.status not in {"OK", "WARN"} or len(seen.replies or ()) > 1:
        return verdict
    failed = sum(outcome is not Outcome.ACCEPTED for outcomes in first.ports.values() for outcome in outcomes)
    moved = Finding("LB160", f"{seen.address} moved during a first probe, in which {failed} connections failed")
    return replace(verdict, status="WARN", warnings=(moved, *verdict.warnings))


def _on_node(seen: Observation, target: Target) -> bool:
    """Return whether this machine is a node. In IPVS mode, a node connects from the external IP itself."""
    if seen.route is None:
        return False
    return seen.route.source in target.nodes_by_ip or seen.route.interface == "kube-ipvs0"


def _not_checked(seen: Observation, target: Target) -> Iterator[str]:
    if seen.path is Path.NONE:
        return
    if _on_node(seen, target):
        yield "the network: this machine is a node, whose own connections go straight to the endpoints"
    elif seen.path is Path.LOCAL:
        yield "the network: this machine has the IP itself"
    if seen.replies and not target.can_tell_owner(seen.replies):
        yield "whether the right node answers: no speaker that could be queried announces this IP"
    if untried := [str(number) for number in target.udp_ports if number not in seen.udp]:
        yield f"UDP port {join_limited(untried, 5)}: choose it with --port {untried[0]}/udp"
    if not (seen.ports or seen.udp or target.knows_ports):
        yield "TCP: no port is known; name one with --port"
    for number, outcomes in seen.ports.items():
        port = target.ports.get(number, Port())
        if set(outcomes) != {Outcome.ACCEPTED}:
            continue
        if port.paths is None:
            yield f"every endpoint: their number is unknown, so {ASSUMED_PATHS} are assumed"
        elif port.affinity and port.paths > 1:
            yield "every endpoint: sessionAffinity sends this machine to only one"
        elif len(outcomes) < port.connections:
            yield f"every endpoint: that takes {port.connections} connections to a port, which is over the limit"


def _untestable(seen: Observation, target: Target) -> Iterator[str]:
    """Yield what no probe can show."""
    if seen.path is Path.NONE:
        return
    if target.other_ports:
        yield f"port {join_limited(target.other_ports, 5)}: only TCP and UDP ports are tried"
    for number, datagrams in seen.udp.items():
        paths = target.udp_ports.get(number, Port()).paths
        if set(datagrams.outcomes) == {Outcome.SILENT}:
            yield f"UDP port {number}: it may be open or filtered, since a server need not reply; try its own client"
        elif not datagrams.rejected and (paths != 1 or Outcome.SILENT in datagrams.outcomes):
            yield f"every endpoint of UDP port {number}: it got only {len(datagrams.outcomes)} datagrams"


def _route(seen: Observation, target: Target) -> Iterator[Finding]:
    if seen.path is Path.NONE:
        yield Finding("LB100", f"this machine has no unicast route to {seen.address}")
    if seen.route is None or seen.path is not Path.LOCAL:
        return
    failing = seen.outcomes - {Outcome.ACCEPTED}
    if target.services and failing and not _on_node(seen, target):
        text = f"this machine has {seen.address} on {seen.route.interface}, so it connects to itself"
        yield Finding("LB071", text, "Remove the IP from this machine or from the pool.")
        yield from target.findings


def _unused(seen: Observation, target: Target) -> Iterator[Finding]:
    """Yield a finding if nobody answers for an IP that no Service has. That explains the silence without any network fault."""
    answers = seen.replies or seen.answering_udp_ports or seen.outcomes & {Outcome.ACCEPTED, Outcome.REFUSED}
    was_tried = seen.replies is not None or seen.ports
    if target.unused and was_tried and not answers and str(seen.address) not in target.nodes_by_ip:
        advice = "Use an IP from `lbctl services -A`."
        if seen.path is not Path.ON_LINK:
            advice += " If a router forwards this IP to one of those, probe that one, and then check the router."
        yield Finding("LB070", f"nobody answers for {seen.address}, and no Service has that IP", advice)


def _resolution(seen: Observation, target: Target) -> Iterator[Finding]:
    """Judge who answers ARP or NDP. Without requests of our own, the kernel's failure to resolve the IP counts."""
    if seen.neighbor is None or seen.route is None:
        return
    kernel_failed = seen.replies is None and (seen.ports or seen.udp) and seen.neighbor.state in {"FAILED", "INCOMPLETE"}
    nobody_answers = seen.replies == () or kernel_failed
    if nobody_answers and not _on_node(seen, target):
        yield from _nobody(seen, seen.route, target)
    elif seen.replies:
        yield from _who_answers(seen.replies, seen, target)


def _who_answers(macs: Sequence[str], seen: Observation, target: Target) -> Iterator[Finding]:
    if finding := target.wrong_host(macs, connections_fail=bool(seen.outcomes - {Outcome.ACCEPTED})):
        yield target.fitted(finding)
        for cause in target.causes_of(Symptom.WRONG_HOST):
            yield replace(cause, advisory=finding.advisory and cause not in target.findings)
        return
    failures = [finding for finding in target.causes_of(Symptom.UNRESOLVED) if finding in target.findings]
    if failures and target.owner is None and str(seen.address) not in target.nodes_by_ip:
        yield replace(failures[0], text=f"{failures[0].text}; {target.who(macs[0])} answers {seen.protocol} for the IP")


def _nobody(seen: Observation, route: Route, target: Target) -> Iterator[Finding]:
    text = f"nobody answers {seen.protocol} for {seen.address}"
    known = target.causes_of(Symptom.UNRESOLVED)
    yield from (replace(finding, text=f"{text}: {finding.text}", advisory=False) for finding in known)
    cluster_reports_failure = any(finding in target.findings for finding in known)
    if cluster_reports_failure:
        return
    if route.prefix and target.node_subnets and route.prefix not in target.node_subnets:
        cause = f"this machine's route {route.prefix} leads to {route.interface}, and is not a subnet of the nodes"
        advice = f"If {route.interface} is a Docker bridge or a VPN, give it another subnet. Otherwise check its prefix length."
        yield Finding("LB070", f"{text}: {cause}", advice)
    requests = "ARP" if seen.address.version == 4 else "NDP, as by multicast snooping"
    path = f"{route.interface} shares a VLAN with the nodes, and that no switch, hypervisor or access point drops {requests}"
    if target.owner:
        yield Finding("LB070", f"{text}, although node {target.owner} announces it", f"Check that {path}.")
    elif target.routers and not known:
        yield Finding("LB070", f"{text}, which is advertised only over BGP", "Route the IP through the BGP peer.")
    elif not known:
        yield Finding(
            "LB070",
            text,
            f"Run {pasteable('lbctl who {}', seen.address)} to see whether it is announced. If so, check that {path}.",
        )


def _stale_entry(seen: Observation, target: Target) -> Iterator[Finding]:
    if seen.neighbor is None or seen.route is None or not seen.neighbor.mac:
        return
    mac = seen.neighbor.mac
    if seen.replies and mac not in seen.replies:
        truth = f"{target.who(seen.replies[0])} answers {seen.protocol}"
    elif seen.replies is None and target.can_tell_owner([mac]) and target.nodes_by_mac.get(mac) != target.owner:
        truth = f"node {target.owner} announces it; the entry is stale, or another host answers, as with proxy {seen.protocol}"
    else:
        return
    advice = f"Run {pasteable('ip neighbour del {} dev {}', seen.address, seen.route.interface)}."
    if "PERMANENT" not in seen.neighbor.state:
        advice += " If this recurs after each failover, this machine misses or ignores the new node's announcements."
    text = f"this machine's neighbor cache sends {seen.address} to {mac}, but {truth}"
    yield Finding("LB101", text, advice, advisory=Outcome.ACCEPTED in seen.outcomes)
