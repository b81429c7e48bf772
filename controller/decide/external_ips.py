"""Finds Services that list another Service's load balancer IP in `spec.externalIPs`. Pure.

kube-proxy programs both Services for that IP and port, and either may get the traffic. The controller cannot prevent that, so
planning/record.py reports it on the Service that holds the IP.
"""

from __future__ import annotations

from collections.abc import Iterable

from config.model import IPAddress, ServiceKey
from controller.decide.reason import ServiceEvent
from controller.decide.world import Service


class ExternalIPs:
    """An index from each IP in a `spec.externalIPs` to the Services, of any type or class, that list it."""

    def __init__(self) -> None:
        self._listed: dict[IPAddress, dict[ServiceKey, Service]] = {}

    def update(self, before: Service | None, after: Service | None) -> set[IPAddress]:
        """Index a Service that was created, changed or deleted; return the IPs whose conflicts may have changed."""
        affected: set[IPAddress] = set()
        if before is not None:
            affected.update(before.external_ips)
            for address in set(before.external_ips):
                del self._listed[address][before.key]
                if not self._listed[address]:
                    del self._listed[address]
        if after is not None:
            affected.update(after.external_ips)
            for address in after.external_ips:
                self._listed.setdefault(address, {})[after.key] = after
        return affected

    def conflict(self, service: Service, addresses: Iterable[IPAddress]) -> ServiceEvent | None:
        """Return a Warning Event if another Service lists one of these IPs and has a port in common with `service`."""
        if not self._listed:
            return None
        for address in addresses:
            for key, rival in sorted(self._listed.get(address, {}).items()):
                common_ports = rival.ports & service.ports
                if key != service.key and common_ports:
                    protocol, port = min(common_ports)
                    source = f'spec.addresses of Gateway "{rival.gateway}"' if rival.gateway else "that Service"
                    note = f'Service "{key}" lists {address} in spec.externalIPs and may take the traffic to {protocol}/{port}'
                    return ServiceEvent("Warning", "ExternalIPConflict", f"{note}; remove the IP from {source}")
        return None
