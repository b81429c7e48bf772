"""Chooses the endpoints for new connections while some nodes are avoided. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from functools import lru_cache
from ipaddress import ip_address
from typing import Final, TypeAlias

import msgspec

from config.model import IPAddress, NodeName, ServiceKey
from kube.objects import EndpointSlice, ObjectKey, Service, ServicePort

OTHER_PROXY_LABEL: Final = "service.kubernetes.io/service-proxy-name"

_parse: Final = lru_cache(maxsize=1 << 14)(ip_address)


class Frontend(msgspec.Struct, frozen=True):
    """A port of an external IP. `protocol` is tcp or udp."""

    address: IPAddress
    protocol: str
    port: int


Backend: TypeAlias = tuple[IPAddress, int]


class Detours(msgspec.Struct):
    """What to do about the Services that have an endpoint on an avoided node."""

    backends: dict[Frontend, tuple[Backend, ...]] = {}
    own_only: set[Frontend] = set()
    """Those with externalTrafficPolicy: Local. kube-proxy uses other nodes' endpoints only for the node's own connections."""
    flows: dict[tuple[Frontend, IPAddress], NodeName] = {}
    """The avoided endpoints, each with its node."""
    steered: set[ServiceKey] = set()
    skipped: dict[ServiceKey, str] = {}
    """The Services that are left to kube-proxy, and why."""


def nodes_in_use(slices: Iterable[EndpointSlice]) -> set[str | None]:
    """Return the nodes that have a ready endpoint."""
    return {endpoint.node_name for one in slices for endpoint in one.endpoints or () if endpoint.is_ready}


def detours(
    avoided: AbstractSet[str],
    ips: Mapping[ServiceKey, Collection[IPAddress]],
    services: Mapping[ObjectKey, Service],
    slices: Iterable[EndpointSlice],
) -> Detours:
    """Return the detours for the Services in `ips`. An endpoint that is no longer ready counts too: kube-proxy may not know yet."""
    by_service: dict[str, list[EndpointSlice]] = defaultdict(list)
    for one in slices:
        by_service[f"{one.metadata.namespace}/{one.service_name}"].append(one)
    found = Detours()
    for key, addresses in ips.items():
        service, parts = services.get(ObjectKey(key)), by_service[key]
        if service is None or not any(endpoint.node_name in avoided for one in parts for endpoint in one.endpoints or ()):
            continue
        objection = _objection(service)
        ports = () if objection else service.spec.ports or ()
        added = {new for address in addresses for port in ports if (new := _add(found, avoided, address, port, parts))}
        if service.spec.external_traffic_policy == "Local":
            found.own_only |= added
        elif added:
            found.steered.add(key)
        else:
            found.skipped[key] = objection or "no ready TCP or UDP endpoint would remain"
    return found


def _objection(service: Service) -> str:
    if service.spec.load_balancer_source_ranges:
        return "it has loadBalancerSourceRanges"
    if service.spec.session_affinity == "ClientIP":
        return "it has sessionAffinity"
    return "another proxy handles it" if OTHER_PROXY_LABEL in (service.metadata.labels or {}) else ""


def _add(
    found: Detours, avoided: AbstractSet[str], ip: IPAddress, port: ServicePort, parts: Sequence[EndpointSlice]
) -> Frontend | None:
    """Add the detour for one port of one IP; return its frontend if there is one."""
    live: dict[Backend, None] = {}
    dead: dict[IPAddress, NodeName] = {}
    for part in parts:
        target = next((one.port for one in part.ports or () if (one.name or "", one.protocol) == (port.name, port.protocol)), 0)
        if not target or part.address_type != f"IPv{ip.version}":
            continue
        for endpoint in part.endpoints or ():
            try:
                address = _parse(endpoint.addresses[0])
            except (IndexError, ValueError):  # The API server accepts leading zeros.
                continue
            if endpoint.node_name and endpoint.node_name in avoided:
                dead[address] = NodeName(endpoint.node_name)
            elif endpoint.is_ready:
                live[address, target] = None
    if not live or port.protocol not in {"TCP", "UDP"}:
        return None
    frontend = Frontend(ip, port.protocol.lower(), port.port)
    found.backends[frontend] = tuple(live)
    found.flows |= {(frontend, address): node for address, node in dead.items()}
    return frontend
