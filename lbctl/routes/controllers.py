"""Finds the Services and Pods of the controller behind an Ingress or a Gateway. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Final

from lbctl.facts.model import Facts
from lbctl.routes.model import Gateway, Ingress
from metallb_py.kube.objects import Service

WEB_PORTS: Final = frozenset({80, 443})


def published_services(entry: Ingress | Gateway, facts: Facts) -> list[Service]:
    """Return the Services that have an address of an Ingress or Gateway. On a shared IP, those with its ports count."""
    by_address = _services_by_address(facts)
    services = {service.key: service for address in entry.addresses for service in by_address.get(address, ())}
    ports = set(WEB_PORTS)
    if isinstance(entry, Gateway):
        ports.update(listener.port for listener in entry.listeners)
    with_port = [service for service in services.values() if ports & tcp_ports(service)]
    return with_port or list(services.values())


def tcp_ports(service: Service) -> set[int]:
    """Return the TCP ports of a Service."""
    return {port.port for port in service.spec.ports or () if port.protocol == "TCP"}


def external_addresses(service: Service) -> list[str]:
    """Return the IPs and host names at which clients reach a Service."""
    assigned = [entry.ip or entry.hostname for entry in service.status.load_balancer.ingress or ()]
    return [*assigned, *(service.spec.external_ips or ())]


@lru_cache(maxsize=2)
def _services_by_address(facts: Facts) -> Mapping[str, Sequence[Service]]:
    by_address: dict[str, list[Service]] = {}
    for service in facts.visible_services:
        for address in external_addresses(service):
            by_address.setdefault(address, []).append(service)
    return by_address
