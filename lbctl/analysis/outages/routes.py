"""Finds the LoadBalancer Services in front of each route, and the parts of routes that a forecast cannot follow. Pure."""

from __future__ import annotations

from collections.abc import Container, Iterator
from dataclasses import dataclass, replace

from config.codes import CODES
from config.model import ServiceKey
from lbctl.analysis.outages.limits import NO_OUTAGE, UNKNOWN, Cause
from lbctl.analysis.requests.path import FollowedRoute, follow_each
from lbctl.applications import Applications
from lbctl.facts.model import Environment, Facts
from lbctl.routes.controllers import published_services
from lbctl.routes.model import Backend, HTTPRoute, Ingress, Route


@dataclass(frozen=True, slots=True)
class RoutePath:
    """A route with the Services of its controllers. `route` is None if only the `gaps` can be said of it."""

    kind: str
    key: str
    gaps: tuple[Cause, ...]
    route: Route | None = None
    controllers: tuple[ServiceKey, ...] = ()
    logins: tuple[ServiceKey, ...] = ()


def route_paths(facts: Facts, applications: Applications, ours: Container[ServiceKey]) -> Iterator[RoutePath]:
    """Yield all routes except those inside a mesh. `ours` are the Services of this installation."""
    routing = replace(applications.routing, ingresses=applications.ingresses)
    facts = replace(facts, environment=Environment(pods=applications.pod_settings))
    for followed in follow_each(replace(applications.survey, routing=routing, routes=routing.routes), facts):
        route = followed.route
        if isinstance(route, HTTPRoute) and {parent.kind for parent in route.parents} == {"Service"}:
            continue
        keys = dict.fromkeys(ServiceKey(service.key) for controller in followed.controllers for service in controller.services)
        controllers = tuple(key for key in keys if key in ours)
        logins = tuple(ServiceKey(login.key) for login in followed.logins if _has_pods(login, facts))
        gaps = [_not_followed(part) for part in _foreign_parts(route)]
        gaps += [Cause(NO_OUTAGE, unchecked=reason) for reason in _assumptions(followed, facts)]
        if controllers:
            gaps += _failures(followed)
        yield RoutePath(route.kind, route.key, tuple(gaps), route, controllers, logins)
    for other in routing.other_routes:
        yield RoutePath(other.kind, other.key, (_not_followed(f"the kind {other.kind}"),))


def _has_pods(login: Backend, facts: Facts) -> bool:
    service = facts.service(login.key)
    return login.kind == "Service" and service is not None and service.spec.type != "ExternalName"


def _assumptions(followed: FollowedRoute, facts: Facts) -> Iterator[str]:
    """Yield what the forecast of a route leaves out."""
    route = followed.route
    if isinstance(route, Ingress) and followed.controllers[0].services and not published_services(route, facts):
        yield "Ingresses that show no Service's IP: their clients are assumed to use that of the controller's Service"
    for login in followed.logins:
        if not _has_pods(login, facts):
            yield f"the login service {login}: it leads to no known Pod"
    for name in followed.opaque:
        yield f"{name}: lbctl cannot read whether it adds a login service"
    for finding in followed.findings:
        if finding.advisory:
            yield f"routes with the warning {finding.code} ({CODES[finding.code].title}): `lbctl doctor` names them"


def _failures(followed: FollowedRoute) -> Iterator[Cause]:
    """Yield why a route fails already. Backends without a Pod (LB012, LB204) are left out, because NodeLoss reports those."""
    for finding in followed.findings:
        if not finding.advisory and not (finding.code in {"LB012", "LB204"} and followed.route.backends):
            yield Cause(UNKNOWN, f"it fails now: {finding.text}", "Run `lbctl doctor`, which names the remedy.")


def _foreign_parts(route: Route) -> Iterator[str]:
    if isinstance(route, HTTPRoute):
        yield from (f"{parent.kind} {parent.key}" for parent in route.parents if parent.kind not in {"Gateway", "Service"})
    for backend in route.backends:
        if backend.kind != "Service" and not backend.is_built_in:
            yield str(backend)


def _not_followed(part: str) -> Cause:
    return Cause(UNKNOWN, f"lbctl does not follow {part}", "Check that the Pods behind it run on two nodes.")
