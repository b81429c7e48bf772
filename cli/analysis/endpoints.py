"""Judges a Service's endpoints for each IP family, port and announcing node, as kube-proxy uses them. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from cli.analysis.findings import Finding
from cli.facts.model import Facts
from config.model import IPAddress
from config.text import join_limited
from kube.objects import EndpointSlice, Service, ServicePort

CILIUM_PLACEHOLDER: Final = "192.192.192.192"
"""The only endpoint of the Service of Cilium's Ingress or Gateway. Each node passes that traffic to its own Envoy."""


def is_served_by_cilium(slices: Iterable[EndpointSlice]) -> bool:
    """Return whether these endpoints are a placeholder, whose ports and family say nothing about the Service."""
    return any(CILIUM_PLACEHOLDER in endpoint.addresses for part in slices for endpoint in part.endpoints or ())


def summary(service: Service, addresses: Sequence[IPAddress], facts: Facts) -> str:
    """Return how many endpoints are ready, and where. A dual-stack Pod is in a slice of each family, and counts once."""
    if is_served_by_cilium(facts.about(service.key).slices):
        return "a placeholder: Cilium's Envoy serves it on every node"
    pods: dict[str, str] = {}
    others: dict[str, Counter[str]] = {}
    for part in facts.about(service.key).slices:
        for one in part.endpoints or ():
            if one.is_ready and one.target_ref is not None:
                pods[one.target_ref.name] = one.node_name or "no node"
            elif one.is_ready:
                others.setdefault(part.address_type, Counter())[one.node_name or "no node"] += 1
    count = len(pods) + max((one.total() for one in others.values()), default=0)
    if not count:
        return "0 ready"
    missing = "".join(f"; none for IPv{one.version}" for one in addresses if not _serving(service, facts, one.version))
    return f"{count} ready on {', '.join(sorted(set(pods.values()).union(*others.values())))}{missing}"


def terminating(service: Service, facts: Facts) -> list[str]:
    """Return the terminating Pods that still serve, each with its node. They can keep a Local Service's IP there."""
    pods = set()
    for part in facts.about(service.key).slices:
        for endpoint in part.endpoints or ():
            if endpoint.conditions.terminating and endpoint.conditions.serving and endpoint.target_ref is not None:
                pods.add(f"{endpoint.target_ref.name} on {endpoint.node_name or 'no node'}")
    return sorted(pods)


def ready_nodes(service: str, facts: Facts) -> set[str | None]:
    """Return the nodes of a Service's ready endpoints."""
    return {
        endpoint.node_name for part in facts.about(service).slices for endpoint in part.endpoints or () if endpoint.is_ready
    }


def odds(service: Service, version: int, facts: Facts) -> int:
    """Return n such that each ready endpoint in use gets at least one of n connections on average."""
    slices = _serving(service, facts, version)
    by_node = Counter(endpoint.node_name for part in slices for endpoint in part.endpoints or () if endpoint.is_ready)
    if service.spec.external_traffic_policy == "Local":  # A node is chosen first, and then one of its endpoints.
        return len(by_node) * max(by_node.values(), default=0)
    return by_node.total()


def unserved_ports(service: Service, version: int, node: str | None, facts: Facts) -> list[ServicePort]:
    """Return the ports for which a node (None: every node) has no endpoint of an IP version.

    A Service or node without any endpoint has none: the speakers judge that, and may know more, as during a handover.
    """
    node = node if service.spec.external_traffic_policy == "Local" else None
    if not _serving(service, facts, node=node) or is_served_by_cilium(facts.about(service.key).slices):
        return []
    slices = _serving(service, facts, version, node)
    served = {(one.name or "", one.protocol or "TCP") for part in slices for one in part.ports or ()}
    return [one for one in service.spec.ports or () if (one.name, one.protocol) not in served]


def gaps(
    service: Service, addresses: Sequence[IPAddress], nodes: Collection[str], facts: Facts
) -> Iterator[tuple[Finding, bool]]:
    """Yield each family and port that lacks an endpoint, and whether that leaves an IP without any working port on a node."""
    places: Sequence[str | None] = sorted(nodes) if nodes and service.spec.external_traffic_policy == "Local" else [None]
    for node in places:
        unserved = {one: unserved_ports(service, one.version, node, facts) for one in addresses}
        for address, ports in unserved.items():
            if ports and not _serving(service, facts, address.version, node):
                where = f" on {node}" if _serving(service, facts, address.version) else ""
                yield Finding("LB069", f"{address} has no ready IPv{address.version} endpoint{where}"), True
                continue
            for port in ports:
                family = "" if all(port in some for some in unserved.values()) else f"IPv{address.version} "
                nowhere = port in unserved_ports(service, address.version, None, facts)
                finding = _port_finding(service, port, family, None if nowhere else node)
                yield replace(finding, port=f"{port.port}/{port.protocol}"), len(ports) == len(service.spec.ports or ())


def _serving(service: Service, facts: Facts, version: int | None = None, node: str | None = None) -> list[EndpointSlice]:
    """Return the slices with an endpoint that gets traffic. kube-proxy falls back to terminating ones that still serve."""
    return [
        part
        for part in facts.about(service.key).slices
        if version is None or part.address_type in {f"IPv{version}", ""}
        if any((one.is_ready or one.conditions.serving) and node in {None, one.node_name} for one in part.endpoints or ())
    ]


def _port_finding(service: Service, port: ServicePort, family: str, node: str | None) -> Finding:
    """Return the finding for a port without an endpoint; on `node` only, if one is given."""
    text = f"port {port.port}/{port.protocol} has no {family}endpoint"
    if node is not None:
        fix = "Give all selected Pods that port, narrow the selector" if service.spec.selector else "Add an endpoint there"
        text += f" on {node}, which announces the IP and uses only its own endpoints"
        return Finding("LB067", text, f"{fix}, or set externalTrafficPolicy: Cluster.")
    if service.spec.selector and isinstance(port.target_port, str):
        text += f': no ready Pod has a {port.protocol} container port named "{port.target_port}"'
        return Finding("LB067", text, "Match the Service's targetPort and protocol to a container port.")
    text += f': no EndpointSlice has a {port.protocol} port named "{port.name}"'
    return Finding("LB067", text, "Give the EndpointSlice's port the name and protocol of the Service's port.")


def advice(service: Service, facts: Facts) -> str:
    """Return what to do about a Service without a ready endpoint; empty if too little is known."""
    name, selector = service.metadata.name, service.spec.selector
    if not selector:
        return f"Kubernetes creates no endpoints for this Service. Provide an EndpointSlice with a ready endpoint and the label kubernetes.io/service-name={name}."
    if pending := facts.pending_pods.get(service.key):
        return _inspect_pods([pod.name for pod in pending], "Pending", service)
    if not facts.has_read("slices", service.key):
        return ""
    listed = [one for part in facts.about(service.key).slices for one in part.endpoints or ()]
    if not listed:
        labels = ",".join(f"{key}={value}" for key, value in sorted(selector.items()))
        text = f"No running Pod in namespace {service.metadata.namespace} has the labels {labels}. Start one, or correct the Service's selector."
        if service.key not in facts.pending_pods:
            text += " `lbctl explain` names Pending Pods if you may list the Pods of that namespace."
        return text
    pods = sorted({one.target_ref.name for one in listed if one.target_ref is not None and not one.is_ready})
    if not pods:
        return ""
    return _inspect_pods(pods, "not ready", service)


def _inspect_pods(pods: list[str], state: str, service: Service) -> str:
    return f"Find out why these Pods are {state}: {join_limited(pods, 3)}. Run `kubectl describe pod {pods[0]} -n {service.metadata.namespace}`."
