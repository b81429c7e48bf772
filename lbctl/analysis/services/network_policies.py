"""Evaluates the NetworkPolicies of a Service's Pods, and finds those that need the clients' own IPs. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import Any, Final

from config.model import IPAddress
from config.selectors import matches
from config.text import join_limited
from lbctl.analysis.findings import Finding
from lbctl.analysis.services import endpoints, reachability
from lbctl.analysis.services.announcements import announcers
from lbctl.documents.trees import at, objects_at
from lbctl.facts.model import Facts, PodPort
from lbctl.routes.parse import selector
from metallb_py.kube.objects import RawObject, Service

_HIDDEN: Final = "with externalTrafficPolicy: Cluster, the Pods see a node's IP"


def isolating(policies: Iterable[RawObject], labels: Mapping[str, str]) -> list[RawObject]:
    """Return those policies of a Pod's namespace that limit who may connect to it."""
    inbound = [policy for policy in policies if "Ingress" in at(policy.document, "spec.policyTypes", ["Ingress"])]
    return [policy for policy in inbound if matches(selector(policy.document, "spec.podSelector"), labels)]


def rules_for(policies: Iterable[RawObject], numbers: Collection[int]) -> list[Mapping[str, Any]]:
    """Return the ingress rules that open one of a Pod's TCP ports."""
    rules = [rule for policy in policies for rule in objects_at(policy.document, "spec.ingress")]
    return [rule for rule in rules if _opens(rule, numbers)]


def _opens(rule: Mapping[str, Any], numbers: Collection[int]) -> bool:
    ports = objects_at(rule, "ports")
    for port in ports:
        first = at(port, "port", 0)
        in_range = not first or any(first <= number <= at(port, "endPort", first) for number in numbers)
        if in_range and at(port, "protocol", "TCP") == "TCP":
            return True
    return not ports or not numbers


def source_filter(service: Service, port: str, facts: Facts) -> Finding | None:
    """Return the policies that admit a port, such as 80/TCP, by source IP, although kube-proxy replaces that IP.

    It is only a suspect: the CNI may enforce no policies, or keep the source IP.
    """
    entry_nodes = announcers(service.key, facts).nodes
    if len(entry_nodes | endpoints.ready_nodes(service.key, facts)) == 1:  # A node may always reach its own Pods.
        return None
    for pod, names, blocks in _filters_by_ip(service, facts):
        if pod.port == port and not all(_is_admitted(ip, blocks) for ip in _possible_sources(pod.address, facts)):
            cidrs = join_limited([at(block, "cidr", "") for block in blocks], 3)
            return Finding("LB078", f"NetworkPolicy {names} admits {cidrs}, but {_HIDDEN}")
    return None


def notes(service: Service, facts: Facts) -> Iterator[str]:
    """Yield the policies that may reject clients which they list, or admit clients which they do not."""
    for pod, names, blocks in _filters_by_ip(service, facts):
        if suspect := source_filter(service, pod.port, facts):
            yield f"{suspect.text}; if connections fail, set it to Local"
        admits_a_node = any(_is_admitted(ip, blocks) for ip in _possible_sources(pod.address, facts))
        if admits_a_node and not any(map(_is_everybody, blocks)) and not service.spec.load_balancer_source_ranges:
            remedy = "To limit the clients, set it to Local, or use spec.loadBalancerSourceRanges"
            yield f"NetworkPolicy {names} may admit every client: {_HIDDEN}. {remedy}"


def _filters_by_ip(service: Service, facts: Facts) -> Iterator[tuple[PodPort, str, list[Mapping[str, Any]]]]:
    """Yield each TCP port of a Pod that admits by IPs which kube-proxy hides, with the policies' names and their ipBlocks."""
    if service.spec.external_traffic_policy == "Local":
        return
    for pod in facts.pod_ports.get(service.key, ()):
        policies = isolating(pod.policies, pod.labels)
        rules = rules_for(policies, [pod.number])
        blocks = [peer["ipBlock"] for rule in rules for peer in objects_at(rule, "from") if "ipBlock" in peer]
        is_open_to_all = any(not rule.get("from") for rule in rules)
        if blocks and not is_open_to_all and pod.port.endswith("/TCP"):
            yield pod, join_limited([policy.key for policy in policies], 3), blocks


def _is_everybody(block: Mapping[str, Any]) -> bool:
    return at(block, "cidr", "").endswith("/0") and not block.get("except")


def _possible_sources(pod_address: str, facts: Facts) -> list[IPAddress]:
    """Return the source IPs that a Pod may see after kube-proxy has replaced the client's.

    A node uses its own IP or, through a tunnel, one from the Pod network. The Pod's own IP stands in for the latter.
    """
    with suppress(ValueError):
        pod_ip = ip_address(pod_address)
        return [pod_ip, *(ip for ip in reachability.node_ips(facts) if ip.version == pod_ip.version)]
    return []


def _is_admitted(ip: IPAddress, blocks: Sequence[Mapping[str, Any]]) -> bool:
    for block in blocks:
        is_excepted = any(_contains(cidr, ip) for cidr in at(block, "except", list[Any]()))
        if _contains(at(block, "cidr", ""), ip) and not is_excepted:
            return True
    return False


def _contains(cidr: str, ip: IPAddress) -> bool:
    with suppress(ValueError):
        return ip in ip_network(cidr, strict=False)
    return False
