"""Lists why a client's connections to one port fail, the most likely cause first. Pure.

Where several causes fit, the remedy of each starts with the test that tells it from the others.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_address, ip_network

from config.codes import Symptom
from config.text import join_limited
from lbctl.analysis.findings import Finding
from lbctl.client_probe.model import Icmp, IcmpError, Observation, Outcome, Path
from lbctl.client_probe.target import Port, Target
from lbctl.output.shell import pasteable


def find(number: int, seen: Observation, target: Target) -> list[Finding]:
    """Return the causes for a TCP port."""
    outcomes = set(seen.ports[number])
    port = target.ports.get(number, Port())
    if outcomes == {Outcome.ACCEPTED}:
        return []
    if target.knows_ports and number not in target.ports:
        return [_not_a_port(number, "TCP", target)]
    if outcomes == {Outcome.SILENT} and (excluded := _excluded(port, seen)):
        return [excluded]
    symptom = _symptom(number, seen, target)
    observed = list(_from_evidence(number, seen, target))
    guesses = () if observed else _silence(number, seen, target)
    if port.source_filter is not None and port.source_filter.explains(symptom) and Outcome.STALLED not in outcomes:
        observed.insert(0, port.source_filter)  # It was read from the very Pods of this port.
    return _ranked(observed, [*target.causes_of(symptom, f"{number}/TCP"), *_suspects(number, seen, target), *guesses], target)


def _ranked(observed: Sequence[Finding], candidates: Sequence[Finding], target: Target) -> list[Finding]:
    """Put what was observed first. But a failure in the cluster, or a warning about this very port, settles the matter."""
    certain = [finding for finding in candidates if finding in target.findings or finding.port]
    return certain or [*observed, *candidates]


def _suspects(number: int, seen: Observation, target: Target) -> Sequence[Finding]:
    """Return what the nodes show about the way to this client. A node's own connections take no such way."""
    if Outcome.SILENT not in seen.ports[number] or seen.route is None or seen.path is Path.LOCAL:
        return ()
    if not seen.route.source or seen.route.source in target.nodes_by_ip:
        return ()
    return target.suspects(ip_address(seen.route.source))


def find_udp(number: int, seen: Observation, target: Target) -> list[Finding]:
    """Return the causes for a UDP port. Silence alone has none, because a server need not reply."""
    datagrams = seen.udp[number]
    answered = Outcome.ACCEPTED in datagrams.outcomes
    port = target.udp_ports.get(number, Port())
    if not answered and target.knows_ports and number not in target.udp_ports:
        return [_not_a_port(number, "UDP", target)]
    if not datagrams.rejected:
        excluded = None if answered else _excluded(port, seen)
        return [excluded] if excluded else []
    error = datagrams.icmp_error
    as_tcp = replace(seen, ports={number: datagrams.outcomes}, icmp_errors={number: error} if error else {})
    from_the_ip = error is None or error.sender == str(seen.address)
    if Outcome.REFUSED in datagrams.outcomes and from_the_ip:
        where = " on some endpoints" if answered else ""
        observed = Finding("LB072", f"port {number}/UDP is closed{where}: datagrams get ICMP port unreachable", port.advice)
    elif error is not None:
        observed = _icmp_cause(number, error, as_tcp, target)
    else:
        observed = _no_route(f"a router or firewall reports port {number}/UDP of {seen.address} as unreachable", target)
    return _ranked([observed], target.causes_of(_symptom(number, as_tcp, target), f"{number}/UDP"), target)


def _not_a_port(number: int, protocol: str, target: Target) -> Finding:
    text = f"{number} is not a {protocol} port of {' or '.join(target.services)}"
    advice = "Use a port from spec.ports, or add this one."
    if number in target.ports:
        advice = "The Service has it only for TCP, which is the default. Add the port with `protocol: UDP`."
    return Finding("LB072", text, advice)


def _excluded(port: Port, seen: Observation) -> Finding | None:
    if seen.route is None or _admits(port, seen.route.source):
        return None
    ranges = join_limited(port.source_ranges, 5)
    return Finding("LB103", f"{seen.route.source} is not in spec.loadBalancerSourceRanges ({ranges})")


def _symptom(number: int, seen: Observation, target: Target) -> Symptom:
    """Return what a cause must explain: the port's failure, less what the other observations rule out."""
    if Outcome.REFUSED in seen.ports[number]:
        return Symptom.REFUSED
    if Outcome.UNREACHABLE in seen.ports[number]:
        return Symptom.REFUSED if _sent_by_node(seen.icmp_errors.get(number), target) else Symptom.NO_ROUTE
    symptom = Symptom.TIMEOUT
    if not _reaches_the_node(seen, target):
        symptom |= Symptom.UNDELIVERED
    if seen.route is None or seen.path is not Path.ON_LINK:
        symptom |= Symptom.ROUTED_TIMEOUT | Symptom.OFF_SUBNET_TIMEOUT
    elif seen.route.prefix not in target.node_subnets:
        symptom |= Symptom.OFF_SUBNET_TIMEOUT
    return symptom


def _reaches_the_node(seen: Observation, target: Target) -> bool:
    """Return whether the only node that takes this machine's packets has answered any."""
    if seen.path is Path.ON_LINK and seen.neighbor is not None and target.owner:
        return bool(seen.replies) or seen.neighbor.state == "REACHABLE"
    return not target.routers and not seen.outcomes <= {Outcome.SILENT, Outcome.UNREACHABLE}


def _from_evidence(number: int, seen: Observation, target: Target) -> Iterator[Finding]:
    """Yield what the answers to the connections show. Mere silence shows nothing."""
    outcomes = seen.ports[number]
    failed = [outcome for outcome in outcomes if outcome is not Outcome.ACCEPTED]
    error = seen.icmp_errors.get(number)
    if Outcome.STALLED in outcomes:
        yield Finding("LB161", f"connections to port {number} open, but the next packet is never acknowledged")
    elif Outcome.ACCEPTED in outcomes:
        share = f"{len(failed)} of {len(outcomes)} connections to port {number}"
        if Outcome.UNREACHABLE in failed and seen.path is Path.ROUTED and not _sent_by_node(error, target):
            advice = "Check that every router on the way has a route to the IP."
            yield Finding("LB100", f"{share} take a path that reports the IP as unreachable", advice)
        advice = (
            f"Connect to each endpoint from {target.entry}. If all answer, look for packet loss or a rate limit on the way."
        )
        yield Finding("LB072", f"{share} fail, as when only some endpoints work", advice)
    elif error is not None:
        yield _icmp_cause(number, error, seen, target)
    elif Outcome.REFUSED in failed:
        yield Finding("LB072", f"port {number} is closed: connections are refused", target.ports.get(number, Port()).advice)
    elif Outcome.ACCEPTED in seen.outcomes:
        advice = "A firewall rule or a NetworkPolicy for this port is the likely cause."
        yield Finding("LB102", f"port {number} seems to be filtered: it cannot be reached, while another port can", advice)
    elif Outcome.UNREACHABLE in failed:
        yield _no_route(f"a router or firewall reports port {number} of {seen.address} as unreachable", target)


def _sent_by_node(error: IcmpError | None, target: Target) -> bool:
    """Return whether a node sent an ICMP error. After kube-proxy's translation, a node's errors come from the external IP."""
    if error is None:
        return False
    return error.sender == str(target.address) or error.sender in target.nodes_by_ip


def _icmp_cause(number: int, error: IcmpError, seen: Observation, target: Target) -> Finding:
    code = "LB072" if Outcome.REFUSED in seen.ports[number] else "LB100"
    report = f"answers port {number} with ICMP {error.kind}"
    rejected = error.kind in {Icmp.PROHIBITED, Icmp.PORT_UNREACHABLE}
    if seen.route is not None and error.sender == seen.route.source:
        advice = f"Check this machine's own firewall, and that {seen.route.gateway or 'the IP'} is resolved in `ip neighbour`."
        return Finding(code, f"this machine itself {report}", advice)
    if _sent_by_node(error, target):
        advice = "Check kube-proxy on that node, and its routes to the endpoints."
        if rejected:
            advice = (
                "The likely cause is that the nodes' firewall, such as firewalld, does not forward traffic to the Pods. "
                "If it does, check the NetworkPolicies and that the Service has endpoints."
            )
        node = target.nodes_by_ip.get(error.sender)
        sender = f"node {node}" if node else target.entry
        if node is None and seen.path is Path.ROUTED:  # A router that translates the IP sends its errors from it too.
            sender += ", or a router that translates the IP,"
            test = f"Run {pasteable('tcpdump -ni any host {}', seen.address)} on {target.entry}, and probe again."
            advice = f"{test} If nothing arrives, check the routers' NAT rules. Otherwise: {advice}"
        return Finding(code, f"{sender} {report}", advice)
    if _may_be_a_node(error, seen, target):
        advice = (
            "If `kubectl get nodes -o wide` lists that address, check the Service's endpoints, "
            "and that node's routes to them and its firewall. Otherwise check that host's route to the IP, and its firewall."
        )
        who = "probably the announcing node" if seen.path is Path.ON_LINK else "a router or the announcing node"
        return Finding(code, f"{error.sender}, {who}, {report}", advice)
    if rejected:
        return Finding(code, f"the firewall at {error.sender} {report}", "Allow this machine's traffic to the IP there.")
    return _no_route(f"the router at {error.sender} {report}", target)


def _may_be_a_node(error: IcmpError, seen: Observation, target: Target) -> bool:
    """Return whether an unidentified sender may be a node: no router lies on the way, or the Nodes' IPs are unknown."""
    if seen.route is not None and error.sender == seen.route.gateway:
        return False
    return seen.path is Path.ON_LINK or not target.nodes_by_ip


def _no_route(text: str, target: Target) -> Finding:
    if not target.routers:
        advice = "Probe from the nodes' subnet. If that works, check the router's route and neighbor entry for the IP."
        return Finding("LB100", text, advice)
    advice = (
        f"Look up {target.address} in the peer's routing table. If it is missing, check the peer's BGP import policy: FRR "
        "discards eBGP routes without one. "
        "If it is there, check its next hop, and that this machine's traffic gets to that peer."
    )
    return Finding(
        "LB100", f"{text}, although the IP is advertised over BGP to {join_limited(list(target.routers), 3)}", advice
    )


def _silence(number: int, seen: Observation, target: Target) -> Iterator[Finding]:
    text = f"port {number} stays silent, so requests or replies are lost"
    advice = (
        f"Run {pasteable('tcpdump -ni any host {}', seen.address)} on {target.entry}, and probe again. If no SYN arrives, "
        "check the routes, firewalls and anti-spoofing filters on the way. "
        "If a SYN-ACK leaves, check the way back to this machine."
    )
    if seen.route is not None and seen.path is Path.ROUTED:
        text += f" on the path through {seen.route.gateway or 'the tunnel'} on {seen.route.interface}"
    yield Finding("LB102", f"{seen.protocol} is answered, but {text}" if seen.replies else text, advice)
    if target.owner and target.only_local and seen.path is Path.ROUTED:
        advice = (
            f"If the SYN arrives at another node than {target.owner}, delete the entry in the nodes' router, and let that "
            "router accept unsolicited updates. With externalTrafficPolicy: Local, a node without a Pod drops the traffic."
        )
        yield Finding("LB101", f"the router may have a stale {seen.protocol} entry for {seen.address}", advice)
    if target.routers and seen.path is not Path.ON_LINK:
        yield _no_route("a router may lack the route", target)
    advice = "If the SYN arrives but no SYN-ACK leaves, check the NetworkPolicies, the node's firewall, kube-proxy and the CNI."
    yield Finding("LB072", f"{target.entry} may not get the connections through to a Pod", advice)


def _admits(port: Port, source: str) -> bool:
    """Return whether loadBalancerSourceRanges admits a client. kube-proxy applies only the ranges of the client's family."""
    with suppress(ValueError):
        client = ip_address(source)
        ranges = [ip_network(text.strip(), strict=False) for text in port.source_ranges]
        of_family = [network for network in ranges if network.version == client.version]
        if of_family:
            return any(client in network for network in of_family)
    return True
