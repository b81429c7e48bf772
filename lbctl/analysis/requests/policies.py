"""Finds the NetworkPolicies that keep a controller from a backend. What cannot be decided counts as admitted. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from config.selectors import matches
from lbctl.analysis.services import network_policies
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
    numbers = target_ports(service, port, facts)
    for pod in pods_of(service, facts):
        isolating = network_policies.isolating(local, pod.labels)
        for_port = network_policies.rules_for(isolating, numbers)
        admitted = any(_admits(rule, namespace, client, facts) for rule in for_port for client in clients)
        if isolating and not admitted and not pod.host_network:
            return [policy.key for policy in isolating]
    return []


def limiting_egress(clients: Sequence[PodInfo], policies: Iterable[RawObject]) -> list[str]:
    """Return the policies that limit where one of the clients may connect to."""
    limiting: list[str] = []
    for policy in policies:
        is_outbound = "Egress" in at(policy.document, "spec.policyTypes", list[str]())
        allows_all = {} in objects_at(policy.document, "spec.egress")
        local = [client for client in clients if client.namespace == policy.metadata.namespace and not client.host_network]
        selected = selector(policy.document, "spec.podSelector")
        if is_outbound and not allows_all and any(matches(selected, pod.labels) for pod in local):
            limiting.append(policy.key)
    return limiting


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
