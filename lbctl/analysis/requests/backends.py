"""The hops from a rule to the Pods: the backend's Service, its endpoints, and their port."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from controller.gateways.ownership import GROUP
from lbctl.analysis.explain.explanation import pending_steps
from lbctl.analysis.explain.hops import ENDPOINTS, Hop, State, port_hop
from lbctl.analysis.requests import backend_tls, policies
from lbctl.analysis.requests.results import doubtful, failed, some, unread
from lbctl.analysis.services import endpoints, pod_ports
from lbctl.documents.trees import at, objects_at
from lbctl.facts.model import Facts
from lbctl.routes import known_settings
from lbctl.routes.controllers import Controller, ports_to
from lbctl.routes.model import Backend, HTTPRoute, Ingress, IngressRoute, Route, Survey
from lbctl.routes.traefik import CRD_PROVIDER, Settings
from metallb_py.kube.objects import Service, ServicePort

SERVICE: Final = "Service"
_ACTION_PORT: Final = "use-annotation"
"""The port of a backend that stands for an annotation, such as a redirect."""
_REDIRECTS: Final = ("/permanent-redirect", "/temporal-redirect")
"""The endings of the annotations with which ingress-nginx answers every request itself."""


def follow(backend: Backend, route: Route, controllers: Sequence[Controller], survey: Survey, facts: Facts) -> Iterator[Hop]:
    """Yield the hops of one backend."""
    if backend.kind != "Service" or backend.port == _ACTION_PORT:
        yield Hop("resource", State.NOT_TESTED, "only its controller knows what it is")
        return
    if isinstance(route, Ingress) and any(key.endswith(_REDIRECTS) for key in route.annotations):
        yield Hop(SERVICE, State.NOT_TESTED, "an annotation asks for a redirect, which needs no backend")
        return
    service = facts.service(backend.key)
    if service is None:
        yield _missing(backend, route, facts)
        return
    if annotations := list(known_settings.unknown_annotations(service.metadata.annotations or {})):
        yield Hop("settings", State.NOT_TESTED, f"lbctl does not check {some(annotations)}")
    if isinstance(route, HTTPRoute) and service.metadata.namespace != route.namespace:
        yield _grant(service, route, survey)
    if controllers and (obstacle := Settings(controllers[0].pods).backend_obstacle(route, service)):
        yield failed(SERVICE, "LB206", *obstacle)
        return
    if service.spec.type == "ExternalName":
        yield Hop(SERVICE, State.NOT_TESTED, "an ExternalName, which the controller resolves itself")
        return
    ports = [port for port in service.spec.ports or () if port.protocol == "TCP" and backend.port in {port.port, port.name}]
    if not ports:
        yield _missing_port(backend, service, controllers, facts)
        return
    yield Hop(SERVICE, State.OK, f"{service.spec.type}, with port {backend.port}")
    yield from to_pods(service, ports, facts)
    yield from backend_tls.protocol(route, controllers, service, ports[0], facts)
    clients = [pod for controller in controllers for pod in controller.pods or ()]
    if blocking := policies.blocking(clients, service, ports[0], survey.policies, facts):
        yield doubtful(
            "policy", "LB209", f"NetworkPolicy {some(blocking)} does not admit the controller's Pod {clients[0].key}"
        )
    elif limiting := policies.limiting_egress(clients, survey.policies):
        yield Hop("policy", State.NOT_TESTED, f"NetworkPolicy {some(limiting)} limits where the controller may connect to")
    elif not survey.policies.complete:
        yield unread("policy", "NetworkPolicies")


def to_pods(service: Service, ports: Sequence[ServicePort], facts: Facts) -> Iterator[Hop]:
    """Yield the hops from some ports of a Service to its Pods."""
    if not facts.has_read("slices", service.key):
        yield unread(ENDPOINTS, "EndpointSlices")
        return
    data = {"ready": endpoints.ready_count(service.key, facts)}
    if not endpoints.is_served(service, facts):
        hop = failed(ENDPOINTS, "LB012", f"Service {service.key} has no ready endpoint", endpoints.advice(service, facts))
        yield replace(hop, notes=tuple(pending_steps(service.key, facts)), data=data)
        return
    yield Hop(ENDPOINTS, State.OK, endpoints.summary(service, (), facts), data=data)
    for port in ports:
        yield _port(service, port, facts)


def _port(service: Service, port: ServicePort, facts: Facts) -> Hop:
    hop = replace(port_hop(service, port, facts), test="")
    finding = pod_ports.judge(service, port, facts).finding
    if port in endpoints.unserved_ports(service, None, None, facts):
        finding = endpoints.port_finding(service, port, "", None)
    if finding is None:
        return hop
    return replace(hop, state=State.FAIL, text="", findings=(finding,))


def _missing(backend: Backend, route: Route, facts: Facts) -> Hop:
    if not facts.has_read("services", backend.key):
        return unread(SERVICE, "Services")
    namespace, _, name = backend.key.partition("/")
    text = f"Service {backend.key} does not exist"
    neighbors = [service.metadata.name for service in facts.visible_services if service.metadata.namespace == namespace]
    advice = f"Create it, or correct the name in {route}. Namespace {namespace} has: {some(neighbors)}."
    if namesakes := [service.key for service in facts.visible_services if service.metadata.name == name]:
        text += f", but {some(namesakes)} does"
        advice = "If that one is meant, give the backendRef its namespace, and create a ReferenceGrant there."
        if isinstance(route, Ingress):
            advice = "An Ingress reaches only Services in its own namespace. Move it there, or create the Service here."
        elif isinstance(route, IngressRoute):
            advice = f"If that one is meant, give it its namespace. Traefik then needs --{CRD_PROVIDER}.allowCrossNamespace."
    return failed(SERVICE, "LB204", text, advice)


def _missing_port(backend: Backend, service: Service, controllers: Sequence[Controller], facts: Facts) -> Hop:
    existing = some(f"{pod_ports.name_of(port)} {port.name}".strip() for port in service.spec.ports or ())
    text = f"Service {service.key} has no TCP port {backend.port}; it has {existing}"
    by_target = [port for port in ports_to(backend.port, service, facts) if port.protocol == "TCP"]
    if not by_target:
        return failed(SERVICE, "LB204", text, "Name one of the Service's TCP ports in the rule.")
    advice = f"Name the Service's port {by_target[0].port} in the rule, and not its targetPort."
    if any(controller.product == "nginx" for controller in controllers):
        return Hop(SERVICE, State.NOT_TESTED, f"{text}, but ingress-nginx also accepts a targetPort", hint=advice)
    return failed(SERVICE, "LB204", text, advice)


def _grant(service: Service, route: Route, survey: Survey) -> Hop:
    namespace = service.metadata.namespace
    source = {"group": GROUP, "kind": route.kind, "namespace": route.namespace}
    for grant in survey.grants:
        if grant.metadata.namespace != namespace or source not in objects_at(grant.document, "spec.from"):
            continue
        for target in objects_at(grant.document, "spec.to"):
            if target.get("kind") == "Service" and at(target, "name", "") in {"", service.metadata.name}:
                return Hop("grant", State.OK, f"ReferenceGrant {grant.key}")
    if not survey.grants.complete:
        return unread("grant", "ReferenceGrants")
    text = f"no ReferenceGrant lets HTTPRoutes of namespace {route.namespace} use Service {service.key}"
    return failed("grant", "LB205", text, f"Create one in namespace {namespace}.")
