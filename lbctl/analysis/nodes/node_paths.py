"""Applies routing.py to a Service: the interfaces on which its packets enter a node, and the ways from there. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from ipaddress import ip_address

from config.model import IPAddress
from config.text import join_limited
from lbctl.analysis.findings import Finding
from lbctl.analysis.nodes import interfaces, return_path, routing
from lbctl.analysis.nodes.routing import Routing
from lbctl.facts.model import Facts, assigned_ips
from speaker.steering.avoidance.endpoint_slices import endpoints_in


def obstacles(key: str, address: IPAddress, nodes: Iterable[str], facts: Facts) -> Iterator[Finding]:
    """Yield the routes and bridges by which these nodes lose an IP's packets. An advisory one may be harmless."""
    for node_routing in _routings(nodes, facts):
        if diverted := _diverted_subnet(node_routing, address, facts):
            yield diverted
        yield from _bridge_drops(key, address, node_routing, facts)


def to_client(client: IPAddress, address: IPAddress, nodes: Iterable[str], facts: Facts) -> Iterator[Finding]:
    """Yield the routes by which these nodes' replies may miss one client, beyond what obstacles() says."""
    for node_routing in _routings(nodes, facts):
        if return_path.is_in_effect(node_routing.node, str(address), facts):
            continue
        if _diverted_subnet(node_routing, address, facts) and node_routing.links_in_subnet(client):
            continue
        if finding := routing.to_client(node_routing, client, _entries(node_routing, address, facts)):
            yield finding
        elif node_routing.route_to(client).prefix.prefixlen == 0:
            yield from _default_elsewhere(node_routing, address, facts)


def _default_elsewhere(node_routing: Routing, address: IPAddress, facts: Facts) -> Iterator[Finding]:
    """Yield a default route that leads away from the BGP routers. With layer 2, the speakers report that themselves (LB130)."""
    bgp = facts.speaker(node_routing.node).bgp
    if bgp is None or not bgp.peers or interfaces.announcing(node_routing.node, str(address), facts):
        return
    if finding := routing.default_elsewhere(node_routing, address.version, _entries(node_routing, address, facts)):
        yield finding


def notes(key: str, addresses: Collection[IPAddress], nodes: Iterable[str], facts: Facts) -> Iterator[str]:
    """Yield what is a fault only for some clients, or in some networks."""
    for node_routing in _routings(nodes, facts):
        node = node_routing.node
        if tunnelled := routing.vpn_routes(node_routing, _remote_endpoints(key, node, facts)):
            yield f"{node} routes {join_limited(tunnelled, 3)}; a client there gets its replies only through that tunnel"
        for address in addresses:
            yield from (finding.text for finding in obstacles(key, address, [node], facts) if finding.advisory)
            for finding in _default_elsewhere(node_routing, address, facts):
                yield f"{finding.text}; the replies to remote clients may be lost there"


def of_node(node: str, facts: Facts) -> Finding | None:
    """Return the first obstacle that a node has for any Service, whether or not it announces that."""
    for service in facts.visible_services:
        for address in assigned_ips(service):
            for finding in obstacles(service.key, address, [node], facts):
                if not finding.advisory:
                    return finding
    return None


def _routings(nodes: Iterable[str], facts: Facts) -> list[Routing]:
    known = routing.by_node(facts)
    return [known[node] for node in sorted(nodes) if node in known]


def _diverted_subnet(node_routing: Routing, address: IPAddress, facts: Facts) -> Finding | None:
    if return_path.is_in_effect(node_routing.node, str(address), facts):
        return None
    return routing.diverted_subnet(node_routing, address)


def _bridge_drops(key: str, address: IPAddress, node_routing: Routing, facts: Facts) -> Iterator[Finding]:
    service = facts.service(key)
    if service is None or service.spec.external_traffic_policy == "Local":
        return
    bridges = [name for name in _entries(node_routing, address, facts) if node_routing.link(name).netfilter]
    if not bridges:
        return
    remote = _remote_endpoints(key, node_routing.node, facts)
    of_family = {pod: node for pod, node in remote.items() if pod.version == address.version}
    yield from routing.bridge_drops(node_routing, bridges, of_family)


def _entries(node_routing: Routing, address: IPAddress, facts: Facts) -> set[str]:
    """Return the interfaces on which an IP's packets probably arrive: those in its subnet, or those toward the routers."""
    node = node_routing.node
    if announcing := interfaces.announcing(node, str(address), facts):
        return set(interfaces.facing(announcing, str(address)))
    entries = set(node_routing.links_in_subnet(address))
    bgp = facts.speaker(node).bgp
    sessions = () if bgp is None else bgp.peers.values()
    for session in sessions:
        with suppress(ValueError):  # An unnumbered peer may have no address.
            entries.add(node_routing.route_to(ip_address(session.address)).interface)
    return entries - {""}


def _remote_endpoints(key: str, node: str, facts: Facts) -> Mapping[IPAddress, str]:
    """Return where each ready endpoint is that is not on this node."""
    places = {}
    for endpoint in endpoints_in(facts.about(key).slices):
        if not endpoint.is_ready or endpoint.node_name == node:
            continue
        for text in endpoint.addresses[:1]:  # kube-proxy uses only the first.
            with suppress(ValueError):  # A slice may list host names.
                places[ip_address(text)] = endpoint.node_name or text
    return places
