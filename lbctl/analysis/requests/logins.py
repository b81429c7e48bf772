"""Finds the login services that a controller asks about each request of a route. While one is down, the route is too. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from lbctl.analysis.explain.hops import Hop, State
from lbctl.analysis.requests import backends, controller_settings
from lbctl.analysis.requests.middlewares import Chain
from lbctl.analysis.requests.results import failed, unread
from lbctl.documents.trees import at
from lbctl.facts.model import Facts
from lbctl.options import CommandError
from lbctl.routes import selection
from lbctl.routes.controllers import Controller
from lbctl.routes.model import Backend, Ingress, Route, Survey
from lbctl.routes.url import parse_url

LOGIN: Final = "login"
ELSEWHERE: Final = "at"
"""The kind of a Backend that stands for a host which leads to no known Service."""


def of_route(route: Route, controller: Controller, chain: Chain, survey: Survey, facts: Facts) -> list[Backend]:
    """Return the login services, as backends."""
    addresses = [at(spec, "forwardAuth.address", "") for spec in chain.specs.values()]
    if isinstance(route, Ingress) and controller.reads_annotations_of(route):
        own = [value for key, value in route.annotations.items() if key.endswith("/auth-url")]
        uses_global = route.annotations.get(f"{controller_settings.NGINX}/enable-global-auth") != "false"
        addresses += own
        if uses_global and not own:
            addresses.append(controller_settings.config(controller, survey).get("global-auth-url", ""))
    own_host = next((rule.host for rule in route.rules), "")
    addresses = [address.replace("$host", own_host) for address in addresses if address]
    return [backend for address in addresses for backend in _backends_at(address, controller, survey, facts)]


def _backends_at(address: str, controller: Controller, survey: Survey, facts: Facts) -> tuple[Backend, ...]:
    """Return the backends behind a login URL. Its host is a Service's name in the cluster's DNS, or that of another route."""
    try:
        url = parse_url(address)
    except CommandError:
        return (Backend("an address that lbctl cannot read", kind=ELSEWHERE),)  # Not quoted: it may have a password.
    name, *domain = url.host.split(".")
    namespaces = domain or [pod.namespace for pod in controller.pods or ()] or [""]
    key = f"{namespaces[0]}/{name}"
    if domain[1:2] == ["svc"] or (len(domain) < 2 and facts.service(key) is not None):
        return (Backend(key, url.port),)
    choice = selection.choose(url, (), survey.routing, facts)
    if choice.route is None or choice.miss or choice.route.rules[0].host != url.host:
        return (Backend(url.host, kind=ELSEWHERE),)
    return choice.route.backends


def hops(login: Backend, facts: Facts) -> Iterator[Hop]:
    """Yield the hops to the Pods of a login service."""
    service = facts.service(login.key)
    if login.kind != "Service" or (service is not None and service.spec.type == "ExternalName"):
        yield Hop(LOGIN, State.NOT_TESTED, "every request needs it, but it leads to no known Pod")
    elif service is None and not facts.has_read("services", login.key):
        yield unread(LOGIN, "Services")
    elif service is None:
        yield failed(LOGIN, "LB219", f"the login Service {login.key} does not exist")
    elif ports := [port for port in service.spec.ports or () if login.port in {port.port, port.name}]:
        yield from backends.to_pods(service, ports, facts)
    elif service.spec.cluster_ip == "None":  # Its name leads to any port of its Pods.
        yield from backends.to_pods(service, (), facts)
    else:
        yield failed(LOGIN, "LB219", f"the login Service {login.key} has no port {login.port}")
