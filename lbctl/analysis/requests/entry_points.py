"""The hop at which a request enters Traefik: an entry point serves a route for HTTP or for HTTPS, or not at all. Pure."""

from __future__ import annotations

from typing import Final

from lbctl.analysis.explain.hops import Hop, State
from lbctl.analysis.requests.results import failed, some, undecided
from lbctl.facts.model import Facts
from lbctl.routes.controllers import Controller, entrances
from lbctl.routes.model import Ingress, IngressRoute, Miss, Survey
from lbctl.routes.traefik import ROUTER, Settings

ENTRY_POINT: Final = "entry point"


def hop(route: Ingress | IngressRoute, controller: Controller, survey: Survey, facts: Facts) -> Hop:
    """Judge where a route is served, and whether the URL leads there."""
    settings = Settings(controller.pods)
    served = [(settings.scheme_of(route, name), port, name) for _, port, name in entrances(route, controller, facts)]
    where = some(f"{name}, for {scheme.upper()} on port {port}" for scheme, port, name in served)
    names = some(settings.entry_points_of(route))
    if survey.url is None or survey.miss is not Miss.LISTENER:
        if served:
            return Hop(ENTRY_POINT, State.OK, where)
        text = f"no port of Service {controller} is known to lead to {names}"
        return Hop(ENTRY_POINT, State.NOT_TESTED, text, hint="If it is meant for external clients, correct its entry points.")
    text = f"it is not served for {survey.url.scheme.upper()} on port {survey.url.port}"
    if settings.ports:
        text += f", only at {where if served else names}"
    advice = "Correct the URL, or spec.entryPoints and spec.tls. With spec.tls, a route takes only HTTPS."
    if isinstance(route, Ingress):
        advice = f"Correct the URL, or the annotations {ROUTER}.entrypoints and .tls. With the latter, it takes only HTTPS."
    # A proxy before the controller may change the scheme and the port.
    result = failed if set(survey.resolved) <= set(controller.addresses) else undecided
    return result(ENTRY_POINT, "LB206", text, advice)
