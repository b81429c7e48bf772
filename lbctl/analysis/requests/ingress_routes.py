"""The hops that only Traefik's IngressRoute has: its controller, its entry points and its Middlewares."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from lbctl.analysis.explain.hops import Hop, State
from lbctl.analysis.requests.addresses import ADDRESS
from lbctl.analysis.requests.results import failed, some, undecided, unread
from lbctl.facts.model import Facts
from lbctl.routes.controllers import Controller, entrances
from lbctl.routes.model import IngressRoute, Miss, Survey
from lbctl.routes.traefik import Settings

CONTROLLER: Final = "controller"
ENTRY_POINT: Final = "entry point"


def hops(route: IngressRoute, controller: Controller, survey: Survey, facts: Facts) -> Iterator[Hop]:
    """Judge whether a Traefik serves the route, and where."""
    settings = Settings(controller.pods)
    if obstacle := settings.obstacle(route):
        yield failed(CONTROLLER, "LB206", *obstacle)
    elif not settings.known:
        yield Hop(CONTROLLER, State.NOT_TESTED, "Traefik's settings are unknown, and with them its entry points")
    elif controller.addresses and settings.ports:
        yield _entry_point(route, controller, survey, facts)
    yield _address(controller, facts)
    missing = [key for key in route.middlewares if survey.middlewares is not None and key not in survey.middlewares]
    if missing:
        advice = "Create it, or correct its name and namespace. Traefik drops the rules that name it."
        yield failed("middleware", "LB206", f"Middleware {some(missing)} does not exist", advice)


def _entry_point(route: IngressRoute, controller: Controller, survey: Survey, facts: Facts) -> Hop:
    settings = Settings(controller.pods)
    served = [(settings.scheme_of(route, name), port, name) for _, port, name in entrances(route, controller, facts)]
    if not served:
        text = f"no port of Service {controller} is known to lead to {some(settings.entry_points_of(route))}"
        return Hop(ENTRY_POINT, State.NOT_TESTED, text, hint="If it is meant for external clients, correct spec.entryPoints.")
    text = some(f"{name}, for {scheme.upper()} on port {port}" for scheme, port, name in served)
    if survey.url is None or survey.miss is not Miss.LISTENER:
        return Hop(ENTRY_POINT, State.OK, text)
    # A proxy before the controller may change the scheme and the port.
    result = failed if set(survey.resolved) <= set(controller.addresses) else undecided
    advice = "Correct the URL, or spec.entryPoints and spec.tls. With spec.tls, a route takes only HTTPS."
    return result(
        ENTRY_POINT,
        "LB206",
        f"it is not served for {survey.url.scheme.upper()} on port {survey.url.port}, only at {text}",
        advice,
    )


def _address(controller: Controller, facts: Facts) -> Hop:
    """An IngressRoute has no status, so its address is that of Traefik's Service."""
    if controller.addresses:
        return Hop(ADDRESS, State.OK, f"{some(controller.addresses)}, of Service {controller}")
    if controller.services:
        return Hop(ADDRESS, State.NOT_TESTED, f"Service {controller} has no external IP")
    if controller.pods:
        return Hop(ADDRESS, State.NOT_TESTED, f"Pod {controller.pods[0].key} listens on its node's own ports")
    if controller.pods is None or facts.services is None:
        return unread(ADDRESS, "the Pods and Services of all namespaces")
    return undecided(ADDRESS, "LB200", "no Traefik was found", "Install Traefik, with a LoadBalancer Service.")
