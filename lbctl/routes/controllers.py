"""Finds the Services and Pods of the controller behind an Ingress, a Gateway or an IngressRoute. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Final

from controller.gateways.ownership import gateway_of
from lbctl.facts.model import Facts, PodInfo, shown_addresses
from lbctl.grouping import grouped
from lbctl.output.shell import pasteable
from lbctl.routes import traefik
from lbctl.routes.flags import common_flags, values_of
from lbctl.routes.model import Entry, Gateway, Ingress, IngressRoute, Routing
from metallb_py.kube.objects import Service, ServicePort

WEB_PORTS: Final = frozenset({80, 443})
_PRODUCTS: Final = {
    "traefik": ("traefik",),
    "nginx": ("ingress-nginx", "nginx-ingress"),
    "haproxy": ("haproxy-ingress", "kubernetes-ingress"),
    "kong": ("kong-proxy",),
    "istio": ("istio-ingress",),
}
"""A word in the controller's name in a class, and the words by which its Services and Pods are known."""
_SIDE_SERVICES: Final = ("admission", "backend", "dashboard", "metrics", "webhook", "auth")
_INSTANCE: Final = "app.kubernetes.io/instance"


@dataclass(frozen=True, slots=True)
class Controller:
    """What was found of a controller. `pods` is None if they could not be read, and `product` empty for an unknown one."""

    services: tuple[Service, ...]
    pods: tuple[PodInfo, ...] | None
    product: str

    def __str__(self) -> str:
        return " and ".join(service.key for service in self.services)

    @property
    def addresses(self) -> list[str]:
        """The external addresses of its Services."""
        return [address for service in self.services for address in external_addresses(service)]

    @property
    def host_pods(self) -> list[PodInfo]:
        """Its Pods that listen on their node's own IPs."""
        return [pod for pod in self.pods or () if pod.host_network or pod.ports & WEB_PORTS]

    @property
    def log(self) -> str:
        """Where its log is, for messages."""
        if not self.pods:
            return "the controller's log"
        namespace, _, name = self.pods[0].key.partition("/")
        return pasteable("kubectl logs -n {} {}", namespace, name)

    @property
    def config_map(self) -> str:
        """The key of its ConfigMap, if it is an ingress-nginx whose flags are known."""
        keys = values_of(common_flags(self.pods or ()).get("configmap", ""))
        return keys[0] if keys and self.product == "nginx" else ""

    def reads_annotations_of(self, ingress: Ingress) -> bool:
        """Return whether it may follow annotations such as ingress-nginx's. Traefik does only for that class."""
        return self.product != "traefik" or traefik.has_nginx_class(ingress)

    def listens_on(self, node: str, port: int) -> bool:
        """Return whether a port of a node's own IPs may lead to it."""
        node_ports = {entry.node_port for service in self.services for entry in service.spec.ports or ()}
        return port in node_ports or any(pod.node == node for pod in self.host_pods)


def controller_of(entry: Entry, routing: Routing, facts: Facts) -> Controller:
    """Return an entry's controller. No field links a class to a Service, so without an address it is guessed by name."""
    if isinstance(entry, IngressRoute):
        instances = traefiks_of(entry, routing, facts)
        by_key = {service.key: service for instance in instances for service in instance.services}
        all_pods = None if instances[0].pods is None else tuple(pod for instance in instances for pod in instance.pods or ())
        return Controller(tuple(by_key.values()), all_pods, "traefik")
    product = _product(entry, routing)
    services = published_services(entry, facts) or _linked_services(entry, routing, facts)
    if not services:
        services = _services_by_name(product, entry, routing, facts)
    if not services and product == "traefik" and len(traefiks(facts)) == 1 and not entry.addresses:
        services = list(traefiks(facts)[0].services)
    if facts.environment.pods is None:
        return Controller(tuple(services), None, product)
    pods = [pod for service in services for pod in pods_of(service, facts)]
    if not services and entry.addresses:
        on_hosts = [pod for pod in facts.environment.pods if pod.host_network or pod.ports & WEB_PORTS]
        pods = [pod for pod in on_hosts if _runs(product, pod)] or [pod for pod in on_hosts if pod.ports & WEB_PORTS]
    running = [name for name in _PRODUCTS if any(_runs(name, pod) for pod in pods)]
    if running:
        product = running[0]  # Traefik can serve the class of ingress-nginx.
    elif routing.class_of(entry) is None:
        product = ""
    return Controller(tuple(services), tuple(pods), product)


def traefiks_of(route: IngressRoute, routing: Routing, facts: Facts) -> list[Controller]:
    """Return the installations of Traefik that serve an IngressRoute, or else all.

    There is at least one, which may be empty.
    """
    instances = traefiks(facts)
    if not instances:
        no_pods = None if facts.environment.pods is None else ()
        return [Controller(tuple(_services_by_name("traefik", route, routing, facts)), no_pods, "traefik")]
    serving = [instance for instance in instances if traefik.Settings(instance.pods).obstacle(route) is None]
    narrowed = []
    for instance in serving or instances:
        exposing = {service.key: service for service, _, _ in entrances(route, instance, facts)}
        narrowed.append(replace(instance, services=tuple(exposing.values()) or instance.services))
    return narrowed


@lru_cache(maxsize=2)
def traefiks(facts: Facts) -> Sequence[Controller]:
    """Return the installations of Traefik whose Pods are known. Pods with the same Services and flags form one."""
    installations: dict[object, tuple[list[Service], list[PodInfo]]] = {}
    for pod in filter(traefik.is_traefik, facts.environment.pods or ()):
        selecting = [service for service in facts.visible_services if _selects(service, pod) and tcp_ports(service)]
        balanced = [service for service in selecting if service.spec.type == "LoadBalancer"]
        services = balanced or [service for service in selecting if tcp_ports(service) & WEB_PORTS]
        if services or pod.host_network or pod.ports & WEB_PORTS:
            identity = (pod.namespace, pod.arguments, *(service.key for service in services))
            installations.setdefault(identity, (services, []))[1].append(pod)
    return [Controller(tuple(services), tuple(members), "traefik") for services, members in installations.values()]


def entrances(route: Ingress | IngressRoute, controller: Controller, facts: Facts) -> list[tuple[Service, int, str]]:
    """Return (Service, port, entry point) for each port that is known to lead to one of a route's entry points in Traefik."""
    settings = traefik.Settings(controller.pods)
    wanted = settings.entry_points_of(route)
    leading = []
    for service in controller.services:
        for port in sorted(tcp_ports(service)):
            entry_point = settings.entry_point_at(pod_ports_behind(port, [service], facts))
            if entry_point in wanted:
                leading.append((service, port, entry_point))
    return leading


def pod_ports_behind(number: int, services: Sequence[Service], facts: Facts) -> set[int]:
    """Return the ports of the Pods behind a TCP port of some Services."""
    behind = set()
    for service in services:
        for port in service.spec.ports or ():
            if port.port == number and port.protocol == "TCP":
                declared = {port.target_port or port.port} if isinstance(port.target_port, int) else set()
                behind |= target_ports(service, port, facts) or declared
    return behind


def _product(entry: Ingress | Gateway, routing: Routing) -> str:
    known = routing.class_of(entry)
    if known is not None:
        name = known.controller
    elif isinstance(entry, Ingress) and (entry.addresses or not entry.class_name):
        name = entry.wanted_class or "traefik"  # Traefik takes Ingresses without a class.
    else:
        return ""
    return next((product for product in _PRODUCTS if product in name), "")


def _runs(product: str, pod: PodInfo) -> bool:
    text = " ".join((*pod.images, *pod.arguments[:1]))
    return any(word in text for word in _PRODUCTS.get(product, ()))


def _linked_services(entry: Ingress | Gateway, routing: Routing, facts: Facts) -> list[Service]:
    """Return the Services whose cluster IP is published, those made for a Gateway, or that of the class's other Ingresses."""
    if internal := [service for service in facts.visible_services if set(service.cluster_ips) & set(entry.addresses)]:
        return internal
    if isinstance(entry, Gateway):
        return [service for service in facts.visible_services if gateway_of(service.metadata) == entry.key]
    if routing.class_of(entry) is None:
        return []
    siblings = [other for other in routing.ingresses if other.wanted_class == entry.wanted_class]
    services = {service.key: service for other in siblings for service in published_services(other, facts)}
    return list(services.values()) if len(services) == 1 else []


def _services_by_name(product: str, entry: Entry, routing: Routing, facts: Facts) -> list[Service]:
    if isinstance(entry, Gateway) and product != "traefik":  # The others create a Service for each Gateway.
        return []
    known = routing.class_of(entry)
    instance = None if known is None else known.labels.get(_INSTANCE)
    backends = {key for route in routing.routes for key in route.backend_services}
    candidates = []
    for service in facts.services or ():
        name = service.metadata.name
        selector = service.spec.selector or {}
        names = " ".join((name, *selector.values()))
        is_named = any(word in names for word in _PRODUCTS.get(product, ()))
        is_entry = service.key not in backends and not any(word in name for word in _SIDE_SERVICES)
        same_release = instance is None or selector.get(_INSTANCE, instance) == instance
        if is_named and is_entry and same_release and tcp_ports(service) & WEB_PORTS:
            candidates.append(service)
    balanced = [service for service in candidates if service.spec.type == "LoadBalancer"]
    candidates = balanced or candidates
    return candidates if len(candidates) == 1 else []


def pods_of(service: Service, facts: Facts) -> list[PodInfo]:
    """Return the known Pods that a Service selects."""
    return [pod for pod in _pods_by_namespace(facts).get(service.metadata.namespace, ()) if _selects(service, pod)]


@lru_cache(maxsize=2)
def _pods_by_namespace(facts: Facts) -> Mapping[str, Sequence[PodInfo]]:
    return grouped((pod.namespace, pod) for pod in facts.environment.pods or ())


def _selects(service: Service, pod: PodInfo) -> bool:
    selector = service.spec.selector or {}
    return bool(selector) and pod.namespace == service.metadata.namespace and selector.items() <= pod.labels.items()


def target_ports(service: Service, port: ServicePort, facts: Facts) -> set[int]:
    """Return the ports of the endpoints behind a port of a Service."""
    entries = [entry for endpoint_slice in facts.about(service.key).slices for entry in endpoint_slice.ports or ()]
    return {entry.port for entry in entries if entry.port and (entry.name or "") == port.name}


def ports_to(wanted: int | str, service: Service, facts: Facts) -> list[ServicePort]:
    """Return the ports of a Service whose own number or whose target port is `wanted`."""
    ports = service.spec.ports or ()
    return [port for port in ports if wanted in {port.port, port.target_port, *target_ports(service, port, facts)}]


def services_at(address: str, facts: Facts) -> Sequence[Service]:
    """Return the Services that have an external address."""
    return _services_by_address(facts).get(address, ())


def reported_services(entry: Entry, facts: Facts) -> list[str]:
    """Return the Services at a published address that the user may not read, but that a daemon names."""
    keys = {key for address in entry.addresses for key in facts.reported_at(address)}
    return sorted(key for key in keys if not facts.has_read("services", key))


def published_services(entry: Entry, facts: Facts) -> list[Service]:
    """Return the Services that have an address of an Ingress or Gateway. On a shared IP, those with its ports count."""
    services = {service.key: service for address in entry.addresses for service in services_at(address, facts)}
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
    return [*shown_addresses(service), *(service.spec.external_ips or ())]


@lru_cache(maxsize=2)
def _services_by_address(facts: Facts) -> Mapping[str, Sequence[Service]]:
    return grouped((address, service) for service in facts.visible_services for address in external_addresses(service))
