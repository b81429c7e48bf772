"""Computes where a redirect leads: for each IP and port of a Service, the endpoints that are not avoided. Pure.

A redirect replaces kube-proxy's choice of an endpoint, so it chooses as kube-proxy does: the ready endpoints, or if there are
none, those that still serve while they terminate. The Service at 192.0.2.10 maps port 80 to 8080, and node c is avoided:

    endpoint   node   state         in the result
    10.0.1.5   a      ready         backends[192.0.2.10 tcp 80] = (10.0.1.5:8080,)    new connections go there
    10.0.2.6   b      terminating   nowhere, as long as a ready endpoint remains
    10.0.3.7   c      any           flows[192.0.2.10 tcp 80, 10.0.3.7] = "c"          these conntrack entries lead to c
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from ipaddress import ip_address

import msgspec

from config.model import IPAddress, NodeName, ServiceKey
from metallb_py.kernel.netfilter.flows import Frontend
from metallb_py.kube.objects import Endpoint, EndpointSlice, Service, ServicePort
from speaker.steering.avoidance.endpoint_slices import PORT_NUMBERS
from speaker.steering.avoidance.redirects import Backend, Redirects


def redirects_around(
    service: Service, addresses: Iterable[IPAddress], slices: Collection[EndpointSlice], is_avoided: Callable[[Endpoint], bool]
) -> Redirects:
    """Return a redirect for each port of a Service's `addresses`, and the flows that lead to its avoided endpoints."""
    redirects = Redirects()
    for address in addresses:
        family = f"IPv{address.version}"
        of_family = (endpoint_slice for endpoint_slice in slices if endpoint_slice.address_type == family)
        parsed_slices = [_parse(endpoint_slice, is_avoided) for endpoint_slice in of_family]
        for port in service.spec.ports or ():
            _add_redirect(redirects, address, port, parsed_slices)
    udp_frontends = [frontend for frontend in redirects.backends if frontend.protocol == "udp"]
    redirects.udp_services = dict.fromkeys(udp_frontends, ServiceKey(service.key))
    return redirects


class _ParsedSlice(msgspec.Struct, frozen=True):
    """An EndpointSlice, with the IPs of its endpoints grouped by their state."""

    target_ports: dict[tuple[str, str | None], int | None] = {}
    """The Pods' port for each name and protocol of a Service's port."""
    ready: list[IPAddress] = []
    terminating: list[IPAddress] = []
    avoided: dict[IPAddress, NodeName] = {}


def _parse(endpoint_slice: EndpointSlice, is_avoided: Callable[[Endpoint], bool]) -> _ParsedSlice:
    parsed = _ParsedSlice()
    for port in endpoint_slice.ports or ():
        parsed.target_ports.setdefault((port.name or "", port.protocol), port.port)
    for endpoint in endpoint_slice.endpoints or ():
        try:
            address = ip_address(endpoint.addresses[0])
        except IndexError, ValueError:  # The API server accepts invalid IPs, such as those with leading zeros.
            continue
        if endpoint.node_name and is_avoided(endpoint):
            parsed.avoided[address] = NodeName(endpoint.node_name)
        elif endpoint.is_ready:
            parsed.ready.append(address)
        elif endpoint.is_fallback:
            parsed.terminating.append(address)
    return parsed


def _add_redirect(redirects: Redirects, ip: IPAddress, port: ServicePort, slices: Sequence[_ParsedSlice]) -> None:
    """Add the redirect for one port of one IP, if an endpoint remains."""
    ready: list[Backend] = []
    terminating: list[Backend] = []
    avoided: dict[IPAddress, NodeName] = {}
    for parsed in slices:
        target_port = parsed.target_ports.get((port.name, port.protocol))
        if target_port and target_port in PORT_NUMBERS:
            ready += [(address, target_port) for address in parsed.ready]
            terminating += [(address, target_port) for address in parsed.terminating]
            avoided |= parsed.avoided
    remaining = ready or terminating
    if not remaining or port.protocol not in {"TCP", "UDP"}:
        return
    frontend = Frontend(ip, port.protocol.lower(), port.port)
    redirects.backends[frontend] = tuple(dict.fromkeys(remaining))  # An endpoint may be in two slices for a while.
    redirects.flows |= {(frontend, address): node for address, node in avoided.items()}
