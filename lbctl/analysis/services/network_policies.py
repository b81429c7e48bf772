"""Evaluates the NetworkPolicies of a Service's Pods, and finds those that need the clients' own IPs. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import Any

from config.model import IPAddress
from config.selectors import matches
from config.text import join_limited
from lbctl.analysis.findings import Finding
from lbctl.analysis.services import endpoints, pod_ports, reachability
from lbctl.analysis.services.announcements import announcers
from lbctl.documents.trees import at, objects_at
from lbctl.facts.model import Facts
from lbctl.routes.parse import selector
from metallb_py.kube.objects import RawObject, Service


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
    if service.spec.external_traffic_policy == "Local" or not port.endswith("/TCP"):
        return None
    entry_nodes = announcers(service.key, facts).nodes
    if len(entry_nodes | endpoints.ready_nodes(service.key, facts)) == 1:  # A node may always reach its own Pods.
        return None
    for pod in facts.pod_ports.get(service.key, ()):
        if pod.port != port:
            continue
        policies = isolating(pod.policies, pod.labels)
        rules = rules_for(policies, [pod.number])
        blocks = _blocks(rules)
        is_open_to_all = any(not rule.get("from") for rule in rules)
        if is_open_to_all or not blocks or all(_is_admitted(ip, blocks) for ip in _possible_sources(pod.address, facts)):
            continue
        names = join_limited([policy.key for policy in policies], 3)
        cidrs = join_limited([at(block, "cidr", "") for block in blocks], 3)
        text = f"NetworkPolicy {names} admits {cidrs}, but with externalTrafficPolicy: Cluster, the Pods see a node's IP"
        return Finding("LB078", text)
    return None


def source_filters(service: Service, facts: Facts) -> list[Finding]:
    """Return the distinct source_filter() of all ports."""
    by_port = [source_filter(service, pod_ports.name_of(port), facts) for port in service.spec.ports or ()]
    return [finding for finding in dict.fromkeys(by_port) if finding is not None]


def ineffective_filters(service: Service, facts: Facts) -> list[str]:
    """Return a note for policies that list some clients, but admit all, because kube-proxy gives them a node's IP."""
    if service.spec.external_traffic_policy == "Local" or service.spec.load_balancer_source_ranges:
        return []
    notes = []
    for pod in facts.pod_ports.get(service.key, ()):
        policies = isolating(pod.policies, pod.labels)
        rules = rules_for(policies, [pod.number])
        blocks = _blocks(rules)
        is_open_to_all = any(not rule.get("from") for rule in rules) or any(map(_is_everybody, blocks))
        admits_a_node = any(_is_admitted(ip, blocks) for ip in _possible_sources(pod.address, facts))
        if pod.port.endswith("/TCP") and admits_a_node and not is_open_to_all:
            names = join_limited([policy.key for policy in policies], 3)
            notes.append(
                f"NetworkPolicy {names} may admit every client: with externalTrafficPolicy: Cluster, the Pods see a node's IP. "
                "To limit the clients, set it to Local, or use spec.loadBalancerSourceRanges"
            )
    return list(dict.fromkeys(notes))


def _blocks(rules: Iterable[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
    return [peer["ipBlock"] for rule in rules for peer in objects_at(rule, "from") if "ipBlock" in peer]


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
