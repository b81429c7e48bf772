"""Looks up the endpoints of some Services by Pod, IP, Service or node, for the choice of replacement Pods. Pure.

An endpoint is one entry of one Service. So a Pod with two IPs that three Services select has up to six endpoints.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet

from config.model import NodeName, ServiceKey
from metallb_py.kube.objects import EndpointSlice
from speaker.lost_pods import workload_of
from speaker.steering.avoidance.ending.lost_endpoints import is_former
from speaker.steering.avoidance.endpoint_slices import ServiceEndpoint, is_ip, service_endpoints
from speaker.steering.avoidance.replaceable.workload_samples import Sample, Samples


class EndpointIndex:
    """The endpoints in each Service's EndpointSlices. IPs are text, as in the slices, and a Pod is its namespace and name."""

    def __init__(self, slices: Mapping[ServiceKey, Sequence[EndpointSlice]], samples: Samples) -> None:
        self._samples = samples
        self._by_service: dict[ServiceKey, list[ServiceEndpoint]] = defaultdict(list)
        self._by_pod: dict[tuple[str, str], list[ServiceEndpoint]] = defaultdict(list)
        self.by_ip: dict[str, list[ServiceEndpoint]] = defaultdict(list)
        self.services_on: dict[str | None, set[ServiceKey]] = defaultdict(set)
        """The Services that have an endpoint on each node."""
        for key, service_slices in slices.items():
            for endpoint in service_endpoints(key, service_slices):
                self._by_service[key].append(endpoint)
                self._by_pod[endpoint.pod].append(endpoint)
                self.by_ip[endpoint.address].append(endpoint)
                self.services_on[endpoint.node].add(key)
        for ip, endpoints in self.by_ip.items():  # If a new Pod has taken an old Pod's IP, keep only the new Pod's endpoints.
            current = [endpoint for endpoint in endpoints if not is_former(endpoint.node or "")]
            self.by_ip[ip] = current or endpoints

    def ips_of(self, pod: tuple[str, str], node: NodeName) -> list[str]:
        """Return the valid IPs that a Pod has on a node, sorted."""
        addresses = {endpoint.address for endpoint in self._by_pod[pod] if endpoint.node == node}
        return sorted(filter(is_ip, addresses))

    def services_with(self, ip: str) -> set[ServiceKey]:
        """Return the Services that list an IP."""
        return {endpoint.service for endpoint in self.by_ip[ip]}

    def services_by_port(self, ip: str) -> dict[int, set[ServiceKey]]:
        """Return the TCP ports with which an IP is listed, in ascending order, each with the Services that list it."""
        services: dict[int, set[ServiceKey]] = defaultdict(set)
        for endpoint in self.by_ip[ip]:
            for port in endpoint.ports:
                services[port].add(endpoint.service)
        return {port: services[port] for port in sorted(services)}

    def workload_of(self, ip: str) -> tuple[str, Sample]:
        """Return what the Pod with an IP shares only with Pods of the same version: its name's beginning, and its sample."""
        _, name = self.by_ip[ip][0].pod
        return workload_of(name), self._samples.find_in_any(sorted(self.services_with(ip)), name)

    def ready_pods(self, key: ServiceKey, port: int, unusable: AbstractSet[NodeName]) -> set[tuple[str, str | None]]:
        """Return the IP and the node of each ready Pod that serves a port for a Service, except on the `unusable` nodes."""
        ready_pods = (endpoint for endpoint in self._by_service[key] if endpoint.is_pod and endpoint.ready)
        on_port = (endpoint for endpoint in ready_pods if port in endpoint.ports)
        return {(endpoint.address, endpoint.node) for endpoint in on_port if endpoint.node not in unusable}
