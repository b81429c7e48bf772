"""Finds a route's filter by source IP whose controller does not see the clients' IPs. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from lbctl.analysis.findings import Finding
from lbctl.analysis.requests.controller_flags import named_middlewares
from lbctl.routes.controllers import Controller
from lbctl.routes.model import Ingress, IngressRoute, Route, Survey


def behind_cluster_policy(survey: Survey, controllers: Sequence[Controller]) -> Iterator[Finding]:
    """Yield the suspects for a 403. They are no more than that, because a list may admit the nodes too."""
    for controller in controllers:
        balanced = [service for service in controller.services if service.spec.type == "LoadBalancer"]
        hiding = [service.key for service in balanced if service.spec.external_traffic_policy != "Local"]
        filters = [name for route in survey.routes for name in _filters(route, controller, survey)]
        if hiding and filters:
            text = f"{filters[0]} admits clients by IP, but the controller sees a node's IP: Service {hiding[0]} is not Local"
            yield Finding("LB078", text, f"Set externalTrafficPolicy: Local on Service {hiding[0]}.", advisory=True)


def _filters(route: Route, controller: Controller, survey: Survey) -> list[str]:
    if isinstance(route, IngressRoute):
        return [f"Middleware {key}" for rule in route.rules for key in rule.middlewares if key in survey.allow_lists]
    if not isinstance(route, Ingress):
        return []
    if controller.product == "traefik" and "nginx" not in route.wanted_class:
        return [f"Middleware {key}" for key in named_middlewares(route, survey.allow_lists)]
    endings = ("/allowlist-source-range", "/whitelist-source-range")
    return [f"the annotation {key}" for key in route.annotations if key.endswith(endings)]
