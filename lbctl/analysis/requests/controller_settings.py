"""The hops for ingress-nginx's ConfigMap, and for the settings of a controller or a route that lbctl cannot judge. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from lbctl.analysis.explain.hops import Hop, State
from lbctl.analysis.requests.results import doubtful, failed, some, unread
from lbctl.routes.controllers import Controller
from lbctl.routes.model import HTTPRoute, Route, Survey
from lbctl.routes.traefik import Settings

NGINX: Final = "nginx.ingress.kubernetes.io"
SETTINGS: Final = "settings"
PROXY_PROTOCOL: Final = "PROXY protocol"


def config(controller: Controller, survey: Survey) -> Mapping[str, str]:
    """Return the data of ingress-nginx's ConfigMap, as far as that is known."""
    return survey.config_maps.get(controller.config_map, {})


def has_unread_config(controller: Controller, survey: Survey) -> bool:
    """Return whether it has a ConfigMap that could not be read."""
    return bool(controller.config_map) and controller.config_map not in survey.config_maps


def is_set(data: Mapping[str, str], key: str) -> bool:
    """Return whether a ConfigMap turns an option on."""
    return data.get(key, "").lower() in {"true", "t", "1"}


def hops(route: Route, controller: Controller, survey: Survey) -> Iterator[Hop]:
    """Yield a hop for each setting that stops requests, or that is not checked."""
    data = config(controller, survey)
    if has_unread_config(controller, survey):
        yield unread(SETTINGS, f"ConfigMap {controller.config_map}", "get")
    if is_set(data, "use-proxy-protocol"):
        yield _proxy_protocol(controller, survey)
    unknown = [*route.unknown_settings, *(f"{key} in its ConfigMap" for key in data if key.endswith("-snippet"))]
    if not _is_known(route, controller):
        unknown.append("the settings of this controller")
    elif controller.product == "traefik":
        unknown += Settings(controller.pods).doubts(route)
    if unknown:
        yield Hop(SETTINGS, State.NOT_TESTED, f"lbctl does not check {some(unknown)}")


def _is_known(route: Route, controller: Controller) -> bool:
    if controller.product == "traefik":
        return Settings(controller.pods).known
    return bool(controller.config_map) and not isinstance(route, HTTPRoute)


def _proxy_protocol(controller: Controller, survey: Survey) -> Hop:
    """Judge use-proxy-protocol. It fails only if the URL leads straight to the controller: a proxy could add the header."""
    text = f"ConfigMap {controller.config_map} sets use-proxy-protocol, but metallb-py adds no PROXY header"
    if not survey.resolved:
        return doubtful(PROXY_PROTOCOL, "LB218", text)
    if set(survey.resolved) <= set(controller.addresses):
        return failed(PROXY_PROTOCOL, "LB218", text)
    return Hop(PROXY_PROTOCOL, State.NOT_TESTED, f"{text}, so a proxy at {some(survey.resolved)} must")
