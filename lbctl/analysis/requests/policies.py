"""Finds the NetworkPolicies that keep a controller from a backend. What cannot be decided counts as admitted. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any

from config.selectors import matches
from lbctl.documents.trees import at, objects_at
from lbctl.facts.model import Facts, PodInfo, labels_of
from lbctl.routes.controllers import pods_of, target_ports
from lbctl.routes.parse import selector
from metallb_py.kube.objects import RawObject, Service, ServicePort


def blocking(
    clients: Sequence[PodInfo], service: Service, port: ServicePort, policies: Iterable[RawObject], facts: Facts
) -> list[str]:
    """Return the policies that isolate a Pod of a Service, if none of them admits any of the clients."""
    if not clients or any(client.host_network for client in clients):
        return []
    namespace = service.metadata.namespace
    local = [policy for policy in policies if policy.metadata.namespace == namespace]
    inbound = [policy for policy in local if "Ingress" in at(policy.document, "spec.policyTypes", ["Ingress"])]
    numbers = target_ports(service, port, facts)
    for pod in pods_of(service, facts):
        isolating = [policy for policy in inbound if matches(selector(policy.document, "spec.podSelector"), pod.labels)]
        rules = [rule for policy in isolating for rule in objects_at(policy.document, "spec.ingress")]
        for_port = [rule for rule in rules if _opens(rule, numbers)]
        admitted = any(_admits(rule, namespace, client, facts) for rule in for_port for client in clients)
        if isolating and not admitted and not pod.host_network:
            return [policy.key for policy in isolating]
    return []


def _opens(rule: Mapping[str, Any], numbers: Collection[int]) -> bool:
    ports = objects_at(rule, "ports")
    for port in ports:
        first = at(port, "port", 0)
        in_range = not first or any(first <= number <= at(port, "endPort", first) for number in numbers)
        if in_range and at(port, "protocol", "TCP") == "TCP":
            return True
    return not ports or not numbers


def _admits(rule: Mapping[str, Any], namespace: str, client: PodInfo, facts: Facts) -> bool:
    peers = objects_at(rule, "from")
    labels = labels_of(facts.namespaces).get(client.namespace)
    for peer in peers:
        in_namespace = client.namespace == namespace
        if "namespaceSelector" in peer:
            in_namespace = labels is None or matches(selector(peer, "namespaceSelector"), labels)
        if "ipBlock" in peer or (in_namespace and matches(selector(peer, "podSelector"), client.labels)):
            return True
    return not peers
