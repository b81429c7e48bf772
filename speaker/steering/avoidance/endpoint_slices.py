"""Helpers that read Services and their EndpointSlices for the planners. Pure.

Users can write EndpointSlices by hand, and the API server checks little. So an address may be no valid IP, a port may be out of
range, and an endpoint may be no Pod. One such value in a rule would make nft reject the whole table.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from collections.abc import Set as AbstractSet
from functools import lru_cache
from ipaddress import ip_address
from typing import Final, NamedTuple, Protocol

from config.model import NodeName, ServiceKey
from metallb_py.kube.objects import Endpoint, EndpointSlice, Service
from speaker.decide.world import World

OTHER_PROXY_LABEL: Final = "service.kubernetes.io/service-proxy-name"
"""kube-proxy ignores a Service with this label."""
PORT_NUMBERS: Final = range(1, 1 << 16)
"""The valid port numbers."""

parse_ip: Final = lru_cache(maxsize=1 << 11)(ip_address)
"""A cached ip_address(). Parsing is slow, and each change to a Service makes a planner parse the same IPs again."""


class Caches(Protocol):
    """The Services of all types and their EndpointSlices; see inputs/observe.py."""

    def cached_service(self, key: ServiceKey) -> Service | None:
        """Return a Service."""

    def slices_of(self, key: ServiceKey) -> Sequence[EndpointSlice]:
        """Return a Service's EndpointSlices."""

    def services_with_slices(self) -> Iterable[ServiceKey]:
        """Return the Services that have an EndpointSlice."""


def endpoints_in(slices: Iterable[EndpointSlice]) -> Iterator[Endpoint]:
    """Yield the endpoints of some slices."""
    for endpoint_slice in slices:
        yield from endpoint_slice.endpoints or ()


def nodes_in_use(slices: Iterable[EndpointSlice]) -> set[str | None]:
    """Return the nodes that have an endpoint which kube-proxy may use."""
    return {endpoint.node_name for endpoint in endpoints_in(slices) if endpoint.is_usable_by_proxy}


def has_hints(slices: Iterable[EndpointSlice]) -> bool:
    """Return whether kube-proxy may prefer some endpoints by their topology, as with `trafficDistribution`."""
    return any(endpoint.hints is not None for endpoint in endpoints_in(slices))


def has_ready_endpoint(slices: Iterable[EndpointSlice], *, outside: AbstractSet[str]) -> bool:
    """Return whether an endpoint is ready on a node that is not in `outside`."""
    return any(endpoint.is_ready and endpoint.node_name not in outside for endpoint in endpoints_in(slices))


def has_other_proxy(service: Service) -> bool:
    """Return whether another proxy than kube-proxy handles a Service."""
    return OTHER_PROXY_LABEL in (service.metadata.labels or {})


def pod_name(endpoint: Endpoint) -> str:
    """Return the name of an endpoint's Pod; empty if it is no Pod."""
    reference = endpoint.target_ref
    return reference.name if reference is not None and reference.kind == "Pod" else ""


class ServiceEndpoint(NamedTuple):
    """One endpoint of one Service, with what its EndpointSlice says about it."""

    service: ServiceKey
    pod: tuple[str, str]
    """The Pod's namespace and name. The name is empty if the endpoint is no Pod."""
    node: str | None
    address: str
    """The endpoint's address as written; check it with is_ip()."""
    ready: bool
    ports: frozenset[int]
    """Its TCP ports."""

    @property
    def is_pod(self) -> bool:
        """Whether the endpoint's targetRef is a Pod."""
        _, name = self.pod
        return bool(name)


def service_endpoints(
    key: ServiceKey, slices: Iterable[EndpointSlice], only_on: NodeName | None = None
) -> Iterator[ServiceEndpoint]:
    """Yield all endpoints of a Service, or only its endpoints on one node."""
    for endpoint_slice in slices:
        ports = frozenset(_tcp_ports(endpoint_slice))
        for endpoint in endpoint_slice.endpoints or ():
            if only_on is not None and endpoint.node_name != only_on:
                continue
            if endpoint.addresses:
                pod = (endpoint_slice.metadata.namespace, pod_name(endpoint))
                yield ServiceEndpoint(key, pod, endpoint.node_name, endpoint.addresses[0], endpoint.is_really_ready, ports)


def _tcp_ports(endpoint_slice: EndpointSlice) -> Iterator[int]:
    for port in endpoint_slice.ports or ():
        if port.protocol == "TCP" and port.port and port.port in PORT_NUMBERS:
            yield port.port


def addresses_of(service: Service | None) -> Iterator[str]:
    """Yield the cluster IPs and the external IPs of a Service."""
    if service is not None:
        yield from service.cluster_ips
        yield from service.spec.external_ips or ()
        yield from (ingress.ip for ingress in service.status.load_balancer.ingress or ())


def non_pod_addresses(services: Iterable[Service | None], world: World) -> Iterator[str]:
    """Yield the IPs that are no Pod's, whatever an EndpointSlice says: of `services`, our LoadBalancer Services and nodes."""
    for service in services:
        yield from addresses_of(service)
    for load_balancer in world.services.values():
        yield from map(str, load_balancer.addresses)
    for node in world.cluster.nodes.values():
        yield from map(str, node.addresses)


@lru_cache(maxsize=1 << 11)
def is_ip(text: str) -> bool:
    """Return whether an endpoint's address is an IP in its canonical form, so that it can be compared as text.

    The API server accepts names, and leading zeros. This is slow, so check only the addresses that go into a rule.
    """
    try:
        return str(parse_ip(text)) == text
    except ValueError:
        return False
