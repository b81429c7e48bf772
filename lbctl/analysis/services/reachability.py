"""What keeps clients from a Service although its IP is announced, as far as that shows without reachability tests. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import lru_cache
from ipaddress import ip_network
from typing import Final

from config.codes import Symptom
from config.model import InterfaceName, IPAddress
from config.networks import Network, Networks
from controller.node_networks import node_view, state_view
from lbctl.analysis.findings import Finding, relayed
from lbctl.analysis.services.announcements import Announcers
from lbctl.facts.model import Facts, assigned_ips, parse_ips
from metallb_py.status.host import InterfaceStatus

CONFLICT_RECENT_S: Final = 300.0
"""An older claim is only a warning: the host may have given the IP up."""


def refutes(finding: Finding, facts: Facts) -> bool:
    """Return whether the speakers have observed the opposite of what a warning predicts for its IPs."""
    if not finding.ips:
        return False
    if finding.ips <= facts.connected:
        return finding.is_refuted(Symptom.NO_CONNECTION)
    return finding.ips <= resolved(facts) and finding.is_refuted(Symptom.UNANNOUNCED)


@lru_cache(maxsize=2)
def resolved(facts: Facts) -> frozenset[IPAddress]:
    """Return the IPs for which a node has answered a probe, or a host that expects them on the node's link."""
    plans = facts.sections(lambda status: status.plan).values()
    asked_for = [address for plan in plans for address in plan.resolved_off_subnet]
    return frozenset(parse_ips([*facts.uncontested, *asked_for]))


def is_resolved_off_subnet(key: str, facts: Facts) -> bool:
    """Return whether hosts have asked for each IP of a Service that is in no node's subnet."""
    service = facts.service(key)
    addresses = () if service is None else assigned_ips(service)
    outside = {address for address in addresses if not nodes_in_subnet(address, networks(facts))}
    return bool(addresses) and (outside or set(addresses)) <= resolved(facts)


def bound_ips(key: str, facts: Facts) -> Iterator[Finding]:
    """Yield the nodes whose kernel replies for the Service's IP, because an interface has it."""
    for node, status in sorted(facts.speakers.items()):
        for binding in status.bound_ips or ():
            if binding.service == key:
                cause = f"{binding.address} is configured on {binding.interface}"
                yield Finding("LB091", f"{cause} of node {node}").about(binding.address).seen_at(node, cause)


def conflicts(key: str, addresses: Collection[str], nodes: Sequence[str], facts: Facts) -> Iterator[tuple[Finding, bool]]:
    """Yield the foreign hosts that the announcing nodes saw claim one of the IPs, and whether they may still have it."""
    for node in nodes:
        plan = facts.speaker(node).plan
        if plan is None:
            events = [event for event in facts.about(key).events if event.reason == "addressConflict"]
            if events:
                latest = events[-1]
                yield relayed("LB020", f"at {latest.at}, {latest.note}"), False
            continue
        for address in addresses:
            for claim in plan.conflicts.get(address, ()):
                if claim.foreign:
                    text = f"a foreign host with MAC {claim.mac} claimed {address} on {claim.interface} of node {node}"
                    ongoing = claim.seconds_ago <= CONFLICT_RECENT_S and address not in facts.uncontested
                    yield Finding("LB020", f"{text}, {claim.seconds_ago:.0f} s ago").about(address), ongoing


def outside_subnet(key: str, addresses: Collection[IPAddress], announcing: Announcers, facts: Facts) -> Iterator[Finding]:
    """Yield the IPs that a node announces over layer 2 from outside their subnet. If no node is in that, see LB009."""
    known = networks(facts)
    for node in announcing.layer2:
        if node not in known:
            continue
        named: set[str] = set()
        for announcement in facts.about(key).layer2:
            if announcement.node == node:
                named.update(announcement.where)
        own_subnets = [subnet for _, subnet in known[node]]
        if named:
            own_subnets = [subnet for interface, subnet in known[node] if interface in named]
        for address in addresses:
            of_family = [subnet for subnet in own_subnets if subnet.version == address.version]
            in_subnet = any(address in subnet for subnet in of_family)
            unnumbered = named and not of_family  # An interface that an L2Advertisement names needs no address.
            if in_subnet or unnumbered or address in node_ips(facts):
                continue
            if inside := nodes_in_subnet(address, known):
                where = f" on {', '.join(sorted(named))}" if named else ""
                hint = "" if node in inside else f", unlike {min(inside)}"
                text = f"{node} announces {address}, but has no address in its subnet{where}{hint}"
                yield Finding("LB068", text).about(address)


def nodes_in_subnet(address: IPAddress, known: Mapping[str, Networks]) -> set[str]:
    """Return the nodes that have an address in an IP's subnet."""
    nodes = set()
    for node, node_networks in known.items():
        if any(address in subnet for _, subnet in node_networks):
            nodes.add(node)
    return nodes


def routed_in_subnet(addresses: Collection[IPAddress], announcing: Announcers, facts: Facts) -> Iterator[Finding]:
    """Yield the IPs in a subnet of the nodes that are advertised over BGP, but not announced over layer 2."""
    if announcing.layer2 or not announcing.routers or not announcing.known:
        return
    for address in addresses:
        subnet = next((candidate for candidate in subnets(facts) if address in candidate), None)
        if subnet is not None and address not in node_ips(facts):
            text = f"{address} is advertised only over BGP, so hosts in its own subnet {subnet} cannot reach it"
            yield Finding("LB047", text).about(address)


@lru_cache(maxsize=2)
def subnets(facts: Facts) -> Sequence[Network]:
    """Return the subnets of all nodes."""
    distinct = {subnet for node_networks in networks(facts).values() for _, subnet in node_networks}
    return sorted(distinct, key=str)


@lru_cache(maxsize=2)
def networks(facts: Facts) -> Mapping[str, Networks]:
    """Return the subnets of the nodes whose speakers report them."""
    by_node: dict[str, Networks] = {}
    for node, status in facts.speakers.items():
        if links := status.interfaces:
            by_node[node] = _networks_of(links)
    for state in facts.states or ():
        view = state_view(state)
        if view.networks is not None:
            by_node[view.node] = view.networks
    return by_node


def _networks_of(links: Mapping[str, InterfaceStatus]) -> Networks:
    pairs = set()
    for name, link in links.items():
        pairs |= {(InterfaceName(name), ip_network(subnet)) for subnet in link.subnets}
    return frozenset(pairs)


@lru_cache(maxsize=2)
def node_ips(facts: Facts) -> frozenset[IPAddress]:
    """Return the addresses of all Nodes."""
    addresses: set[IPAddress] = set()
    for node in facts.nodes or ():
        addresses.update(node_view(node).addresses)
    return frozenset(addresses)
