"""The hops that only Traefik's IngressRoute has: its controller, its entry points and its address."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from lbctl.analysis.explain.hops import Hop, State
from lbctl.analysis.requests import entry_points
from lbctl.analysis.requests.addresses import ADDRESS
from lbctl.analysis.requests.results import failed, some, undecided, unread
from lbctl.facts.model import Facts
from lbctl.routes.controllers import Controller
from lbctl.routes.model import IngressRoute, Survey
from lbctl.routes.traefik import Settings

CONTROLLER: Final = "controller"


def hops(route: IngressRoute, controller: Controller, survey: Survey, facts: Facts) -> Iterator[Hop]:
    """Judge whether a Traefik serves the route, and where."""
    settings = Settings(controller.pods)
    if obstacle := settings.obstacle(route):
        yield failed(CONTROLLER, "LB206", *obstacle)
    elif settings.known and controller.addresses and settings.ports:
        yield entry_points.hop(route, controller, survey, facts)
    yield _address(controller, facts)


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
