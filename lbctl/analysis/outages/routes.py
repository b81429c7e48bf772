"""Finds the LoadBalancer Services in front of each route, and the parts of routes that a forecast cannot follow. Pure."""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from dataclasses import dataclass, replace

from config.model import ServiceKey
from lbctl.analysis.outages.limits import UNKNOWN, Cause
from lbctl.applications import Applications
from lbctl.facts.model import Environment, Facts
from lbctl.routes.controllers import controller_of, published_services
from lbctl.routes.matching import entries_of
from lbctl.routes.model import Entry, HTTPRoute, Ingress, Route, Routing
from metallb_py.kube.objects import Service


@dataclass(frozen=True, slots=True)
class RoutePath:
    """A route with the Services of its controllers. `route` is None if only the `gaps` can be said of it."""

    kind: str
    key: str
    gaps: tuple[Cause, ...]
    route: Route | None = None
    controllers: tuple[ServiceKey, ...] = ()


def route_paths(facts: Facts, applications: Applications, ours: Container[ServiceKey]) -> Iterator[RoutePath]:
    """Yield all routes except those inside a mesh. `ours` are the Services of this installation."""
    routing = replace(applications.routing, ingresses=applications.ingresses)
    facts = replace(facts, environment=Environment(pods=applications.traefik_pods))
    fronts: dict[str, Sequence[Service]] = {}
    for route in routing.routes:
        if isinstance(route, HTTPRoute) and {parent.kind for parent in route.parents} == {"Service"}:
            continue
        services: list[Service] = []
        for entry in entries_of(route, routing):
            if str(entry) not in fronts:
                fronts[str(entry)] = _front(entry, routing, facts)
            services += fronts[str(entry)]
        keys = dict.fromkeys(ServiceKey(service.key) for service in services)
        gaps = tuple(map(_not_followed, _foreign_parts(route)))
        yield RoutePath(route.kind, route.key, gaps, route, tuple(key for key in keys if key in ours))
    for other in routing.other_routes:
        yield RoutePath(other.kind, other.key, (_not_followed(f"the kind {other.kind}"),))


def _front(entry: Entry, routing: Routing, facts: Facts) -> Sequence[Service]:
    """An Ingress without a published address counts as broken. Many Gateways have none, and no IngressRoute has."""
    return published_services(entry, facts) if isinstance(entry, Ingress) else controller_of(entry, routing, facts).services


def _foreign_parts(route: Route) -> Iterator[str]:
    if isinstance(route, HTTPRoute):
        yield from (f"{parent.kind} {parent.key}" for parent in route.parents if parent.kind not in {"Gateway", "Service"})
    for backend in route.backends:
        if backend.kind != "Service" and not backend.is_built_in:
            yield str(backend)


def _not_followed(part: str) -> Cause:
    return Cause(UNKNOWN, f"lbctl does not follow {part}", "Check that the Pods behind it run on two nodes.")
