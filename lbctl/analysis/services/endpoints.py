"""Judges a Service's endpoints for each IP family, port and announcing node, as kube-proxy uses them. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from config.model import IPAddress
from config.text import join_limited
from lbctl.analysis.findings import Finding
from lbctl.facts.model import Facts
from lbctl.output.shell import pasteable
from metallb_py.kube.objects import EndpointSlice, Service, ServicePort
from speaker.steering.avoidance.endpoint_slices import endpoints_in

CILIUM_PLACEHOLDER: Final = "192.192.192.192"
"""The only endpoint of the Service of Cilium's Ingress or Gateway. Each node passes that traffic to its own Envoy."""


def is_served_by_cilium(slices: Iterable[EndpointSlice]) -> bool:
    """Return whether these endpoints are a placeholder, whose ports and family say nothing about the Service."""
    return any(CILIUM_PLACEHOLDER in endpoint.addresses for endpoint in endpoints_in(slices))


def summary(service: Service, addresses: Sequence[IPAddress], facts: Facts) -> str:
    """Return how many endpoints are ready, and where."""
    slices = facts.about(service.key).slices
    if is_served_by_cilium(slices):
        return "a placeholder: Cilium's Envoy serves it on every node"
    count = ready_count(service.key, facts)
    if not count:
        return "0 ready"
    nodes = {node or "no node" for node in ready_nodes(service.key, facts)}
    text = f"{count} ready on {', '.join(sorted(nodes))}"
    for address in addresses:
        if not _serving(service, facts, address.version):
            text += f"; none for IPv{address.version}"
    return text


def ready_count(service: str, facts: Facts) -> int:
    """Return how many endpoints are ready. A dual-stack Pod is in a slice of each family, and counts once."""
    pods = set()
    without_pod: Counter[str] = Counter()  # By family. Nothing shows which of them are one server, so the larger family counts.
    for endpoint_slice in facts.about(service).slices:
        for endpoint in endpoint_slice.endpoints or ():
            if not endpoint.is_ready:
                continue
            if endpoint.target_ref is not None:
                pods.add(endpoint.target_ref.name)
            else:
                without_pod[endpoint_slice.address_type] += 1
    return len(pods) + max(without_pod.values(), default=0)


def is_served(service: Service, facts: Facts) -> bool:
    """Return whether any endpoint gets traffic."""
    return bool(_serving(service, facts))


def terminating(service: Service, facts: Facts) -> list[str]:
    """Return the terminating Pods that still serve, each with its node. They can keep a Local Service's IP there."""
    pods = set()
    for endpoint in endpoints_in(facts.about(service.key).slices):
        if endpoint.is_terminating and endpoint.is_known_to_serve and endpoint.target_ref is not None:
            pods.add(f"{endpoint.target_ref.name} on {endpoint.node_name or 'no node'}")
    return sorted(pods)


def ready_nodes(service: str, facts: Facts) -> set[str | None]:
    """Return the nodes of a Service's ready endpoints."""
    return {endpoint.node_name for endpoint in endpoints_in(facts.about(service).slices) if endpoint.is_ready}


def odds(service: Service, version: int, facts: Facts) -> int:
    """Return n such that each ready endpoint in use gets at least one of n connections on average."""
    slices = _serving(service, facts, version)
    by_node = Counter(endpoint.node_name for endpoint in endpoints_in(slices) if endpoint.is_ready)
    if service.spec.external_traffic_policy == "Local":  # A node is chosen first, and then one of its endpoints.
        return len(by_node) * max(by_node.values(), default=0)
    return by_node.total()


def used_by(node: str, service: Service, version: int, facts: Facts) -> int:
    """Return over how many ready endpoints a node spreads the connections to an IP."""
    ready = [endpoint for endpoint in endpoints_in(_serving(service, facts, version)) if endpoint.is_ready]
    if service.spec.external_traffic_policy == "Local":
        return sum(endpoint.node_name == node for endpoint in ready)
    return len(ready)


def unserved_ports(service: Service, version: int | None, node: str | None, facts: Facts) -> list[ServicePort]:
    """Return the ports for which a node (None: every node) has no endpoint of an IP version (None: of any).

    The list is empty if there is no endpoint at all. The speakers judge that case, and may know more, as during a handover.
    """
    if service.spec.external_traffic_policy != "Local":
        node = None  # Every node uses all endpoints.
    if not _serving(service, facts, node=node) or is_served_by_cilium(facts.about(service.key).slices):
        return []
    served = set()
    for endpoint_slice in _serving(service, facts, version, node):
        for slice_port in endpoint_slice.ports or ():
            name = slice_port.name or ""
            protocol = slice_port.protocol or "TCP"
            served.add((name, protocol))
    ports = service.spec.ports or ()
    return [port for port in ports if (port.name, port.protocol) not in served]


def gaps(
    service: Service, addresses: Sequence[IPAddress], nodes: Collection[str], facts: Facts
) -> Iterator[tuple[Finding, bool]]:
    """Yield each family and port that lacks an endpoint, and whether that leaves an IP without any working port on a node."""
    places: Sequence[str | None] = [None]
    if nodes and service.spec.external_traffic_policy == "Local":
        places = sorted(nodes)
    port_count = len(service.spec.ports or ())
    for node in places:
        unserved = {address: unserved_ports(service, address.version, node, facts) for address in addresses}
        for address, ports in unserved.items():
            if ports and not _serving(service, facts, address.version, node):
                where = f" on {node}" if _serving(service, facts, address.version) else ""
                yield Finding("LB069", f"{address} has no ready IPv{address.version} endpoint{where}").about(address), True
                continue
            for port in ports:
                in_all_families = all(port in family_ports for family_ports in unserved.values())
                family = "" if in_all_families else f"IPv{address.version} "
                nowhere = port in unserved_ports(service, address.version, None, facts)
                finding = port_finding(service, port, family, None if nowhere else node)
                yield replace(finding, port=f"{port.port}/{port.protocol}"), len(ports) == port_count


def _serving(service: Service, facts: Facts, version: int | None = None, node: str | None = None) -> list[EndpointSlice]:
    """Return the slices with an endpoint that gets traffic. kube-proxy falls back to terminating ones that still serve."""
    slices = facts.about(service.key).slices
    if version is not None:
        slices = tuple(candidate for candidate in slices if candidate.address_type in {f"IPv{version}", ""})
    return [candidate for candidate in slices if _gets_traffic(candidate, node)]


def _gets_traffic(endpoint_slice: EndpointSlice, node: str | None) -> bool:
    endpoints = endpoint_slice.endpoints or ()
    return any(endpoint.is_usable and node in {None, endpoint.node_name} for endpoint in endpoints)


def port_finding(service: Service, port: ServicePort, family: str, node: str | None) -> Finding:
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
    name = service.metadata.name
    selector = service.spec.selector
    if not selector:
        return (
            "Kubernetes creates no endpoints for this Service. "
            f"Provide an EndpointSlice with a ready endpoint and the label kubernetes.io/service-name={name}."
        )
    if pending := facts.pending_pods.get(service.key):
        return _inspect_pods([pod.name for pod in pending], "Pending", service)
    if not facts.has_read("slices", service.key):
        return ""
    listed = list(endpoints_in(facts.about(service.key).slices))
    if not listed:
        labels = ",".join(f"{key}={value}" for key, value in sorted(selector.items()))
        text = (
            f"No running Pod in namespace {service.metadata.namespace} has the labels {labels}. "
            "Start one, or correct the Service's selector."
        )
        if service.key not in facts.pending_pods:
            text += " `lbctl explain` names Pending Pods if you may list the Pods of that namespace."
        return text
    unready = [endpoint for endpoint in listed if not endpoint.is_ready]
    pods = sorted({endpoint.target_ref.name for endpoint in unready if endpoint.target_ref is not None})
    if not pods:
        return ""
    return _inspect_pods(pods, "not ready", service)


def _inspect_pods(pods: list[str], state: str, service: Service) -> str:
    describe = pasteable("kubectl describe pod {} -n {}", pods[0], service.metadata.namespace)
    return f"Find out why these Pods are {state}: {join_limited(pods, 3)}. Run {describe}."
