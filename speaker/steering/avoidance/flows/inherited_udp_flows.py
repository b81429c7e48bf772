"""Finds the UDP flows that the redirects of a crashed speaker may have created. Pure.

Its successor does not know what those redirects were. So it suspects every UDP flow to a Service that has had a DNAT:

1. udp_ports() lists the ports that may have had a redirect, such as 10.96.0.10 udp 53.
2. The caller reads the conntrack entries for those IPs.
3. translated_flows() returns where they lead, such as from 10.96.0.10 udp 53 to the Pod 10.0.2.6.

stale_udp_flows.py then has those deleted whose Pod no longer serves.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from ipaddress import ip_address

from config.model import ServiceKey
from metallb_py.kernel.netfilter.flows import Flow, Frontend
from speaker.decide.world import World
from speaker.steering.avoidance.endpoint_slices import Caches, has_other_proxy
from speaker.steering.avoidance.flows.stale_udp_flows import UdpFlows


def udp_ports(caches: Caches, world: World) -> dict[Frontend, ServiceKey]:
    """Return the UDP ports of all cluster IPs and of our external IPs, each with its Service."""
    ports: dict[Frontend, ServiceKey] = {}
    for key in caches.services_with_slices():
        service = caches.cached_service(key)
        if service is None or service.is_headless or has_other_proxy(service):
            continue
        numbers = [port.port for port in service.spec.ports or () if port.protocol == "UDP"]
        if not numbers:
            continue
        external_ips = world.services[key].addresses if key in world.services else ()
        for address in (*map(ip_address, service.cluster_ips), *external_ips):
            ports |= {Frontend(address, "udp", number): key for number in numbers}
    return ports


def translated_flows(entries: Iterable[Flow], ports: Mapping[Frontend, ServiceKey]) -> dict[UdpFlows, ServiceKey]:
    """Return the flows from one of `ports` to a backend that these conntrack entries show, each with its Service."""
    flows: dict[UdpFlows, ServiceKey] = {}
    for entry in entries:
        frontend = Frontend(entry.address, entry.protocol, entry.port)
        if frontend not in ports or not entry.endpoint:
            continue
        backend = ip_address(entry.endpoint)
        has_dnat = backend != entry.address
        if has_dnat:
            flows[frontend, backend] = ports[frontend]
    return flows
