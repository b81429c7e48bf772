"""Judges the interfaces on which a node announces an IP, by the settings that its speaker reports. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import lru_cache
from ipaddress import ip_address, ip_network

from lbctl.analysis.findings import Finding
from lbctl.analysis.nodes import return_path
from lbctl.facts.model import Facts
from metallb_py.status.host import InterfaceStatus
from metallb_py.status.layer2 import LinkStatus

Interfaces = Mapping[str, InterfaceStatus]


def of_node(node: str, facts: Facts) -> Interfaces:
    """Return a node's interfaces by name; none if its speaker has not responded."""
    return facts.speaker(node).interfaces or {}


def announcing(node: str, address: str, facts: Facts) -> Interfaces:
    """Return the interfaces on which a node announces an IP."""
    plan = facts.speaker(node).plan
    if plan is None:
        return {}
    names = plan.owned.get(address, ())
    return {name: link for name, link in of_node(node, facts).items() if name in names}


def facing(candidates: Interfaces, address: str) -> Interfaces:
    """Return those that clients of an IP probably use: the ones in its subnet, else those without an address, else all."""
    without_address = {name: link for name, link in candidates.items() if not link.subnets}
    return in_subnet(candidates, address) or without_address or candidates


def in_subnet(candidates: Interfaces, address: str) -> Interfaces:
    """Return those that have an address in an IP's subnet."""
    return {name: link for name, link in candidates.items() if _contains(link.subnets, address)}


def without_carrier(node: str, links: Interfaces) -> str:
    """Return a message if none of these interfaces of a node has a carrier."""
    is_cut_off = bool(links) and not any(link.carrier for link in links.values())
    return f"{', '.join(links)} of node {node} has no carrier" if is_cut_off else ""


@lru_cache(maxsize=2)
def nodes_by_mac(facts: Facts) -> Mapping[str, str]:
    """Return the node of each MAC address, as far as the speakers were queried."""
    return {link.mac: node for node in facts.speakers for link in _links(node, facts)}


def usable_names(facts: Facts) -> list[str]:
    """Return the interfaces on which any speaker that was queried could announce."""
    names = set()
    for node in facts.speakers:
        names |= {link.name for link in _links(node, facts) if link.usable}
    return sorted(names)


def _links(node: str, facts: Facts) -> Iterable[LinkStatus]:
    world = facts.speaker(node).world
    return () if world is None else world.links


def obstacle(node: str, address: str, facts: Facts) -> Finding | None:
    """Return what keeps a node from taking an IP's traffic on every interface that clients may use."""
    announcing_on = announcing(node, address, facts)
    used = in_subnet(announcing_on, address) or announcing_on
    live = {name: link for name, link in used.items() if link.carrier}
    if used and not live:
        text = f"{address} is announced on {', '.join(used)} of node {node}, which has no carrier"
        return Finding("LB073", text).about(address)
    return drops(node, address, live, facts) or _drops_routed_clients(node, address, live, facts)


def drops(node: str, address: str, used: Interfaces, facts: Facts, *, from_subnet: bool = False) -> Finding | None:
    """Return the setting by which all these interfaces drop packets.

    `from_subnet`: a client is known to be in the IP's subnet.
    """
    if not used:
        return None
    version = ip_address(address).version
    if all(link.forwarding.get(f"ipv{version}") is False for link in used.values()):
        sysctl = "net.ipv6.conf.all.forwarding"
        if version == 4:
            example = min(used).replace(".", "/")  # That is how sysctl writes the dot in a VLAN's name.
            sysctl = f"net.ipv4.conf.{example}.forwarding"
        text = f"the kernel of node {node} does not forward packets for {address} to Pods: {sysctl} is 0"
        return Finding("LB089", text).about(address).seen_at(node, sysctl)
    if version != 4:
        return None  # IPv6 has no rp_filter.
    on_link = from_subnet or bool(in_subnet(of_node(node, facts), address))
    all_filter = all(_filters(link, address, on_link=on_link) for link in used.values())
    if not all_filter or return_path.is_in_effect(node, address, facts):
        return None
    where = ", ".join(f"{name} (rp_filter={link.rp_filter})" for name, link in used.items())
    cause = f"node {node} answers ARP on {where}, but its route to that subnet uses another interface"
    return Finding("LB074", f"packets to {address} are dropped: {cause}").about(address)


def _filters(link: InterfaceStatus, address: str, *, on_link: bool) -> bool:
    """Return whether the reverse path filter of an interface drops the packets of clients in an IPv4 address's subnet."""
    has_ipv4 = any(ip_network(subnet).version == 4 for subnet in link.subnets)
    if not has_ipv4:  # Loose mode needs an address too.
        return bool(link.rp_filter) and not _has_default_route(link)
    subnet_is_elsewhere = on_link and not _contains(link.subnets, address)
    replies_leave_elsewhere = subnet_is_elsewhere or _contains(link.routed_elsewhere, address)
    return link.rp_filter == 1 and replies_leave_elsewhere


def _has_default_route(link: InterfaceStatus) -> bool:
    return 4 in link.default_routes  # The list holds IP versions.


def _drops_routed_clients(node: str, address: str, used: Interfaces, facts: Facts) -> Finding | None:
    default = sorted(name for name, link in of_node(node, facts).items() if _has_default_route(link))
    all_strict = all(link.rp_filter == 1 for link in used.values())
    replies_leave_elsewhere = bool(default) and used.keys().isdisjoint(default)
    if ip_address(address).version != 4 or not used or not all_strict or not replies_leave_elsewhere:
        return None
    if return_path.is_in_effect(node, address, facts):
        return None
    name = min(used)
    return Finding(
        "LB074",
        f"{name} of node {node} has rp_filter=1, "
        f"so it drops packets to {address} from clients that the node reaches by its default route on {default[0]}",
        f"If there are such clients, route their subnets through {name}, or set rp_filter=2 on it.",
    ).about(address)


def _contains(subnets: Iterable[str], address: str) -> bool:
    return any(ip_address(address) in ip_network(subnet) for subnet in subnets)
