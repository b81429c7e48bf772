"""Makes up a URL that a route should answer. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from lbctl.analysis.requests.gateways import used_listeners
from lbctl.facts.model import Facts
from lbctl.routes import matching
from lbctl.routes.controllers import WEB_PORTS, Controller, controller_of, entrances, ports_to, tcp_ports
from lbctl.routes.model import Entry, Ingress, IngressRoute, Rule, Survey
from lbctl.routes.traefik import Settings
from lbctl.routes.url import DEFAULT_PORTS, Url
from metallb_py.kube.objects import Service

WILDCARD_LABEL: Final = "lbctl-probe"
"""Replaces the * of a host. No client uses that name, so it need not resolve."""


def url_for(entry: Entry, rule: Rule, survey: Survey, facts: Facts) -> Url | None:
    """Return a URL for a rule, with HTTPS if that is set up; None without a listener, or without a host or an address."""
    controller = controller_of(entry, survey.routing, facts)
    host = rule.host
    if isinstance(entry, Ingress):
        scheme, port = _of_ingress(entry, host, controller.services)
        served = _served(entry, controller, facts)
        if served and scheme == "http" and (scheme, port) not in served:  # With a certificate, clients use HTTPS anyway.
            scheme, port = max(served, key=_preference)
    elif isinstance(entry, IngressRoute):
        scheme, port = _of_ingress_route(entry, controller, facts)
    else:
        listeners = [listener for listener in used_listeners(entry, survey) if listener.protocol.lower() in DEFAULT_PORTS]
        if not listeners:
            return None
        listener = max(listeners, key=lambda candidate: candidate.protocol == "HTTPS")
        scheme = listener.protocol.lower()
        outer = [port.port for service in controller.services for port in ports_to(listener.port, service, facts)]
        port = min(outer, default=listener.port)
        if listener.host and matching.host_matches(host, listener.host, any_depth=True):
            host = listener.host
    hosts = [host.replace("*", WILDCARD_LABEL)] if host else [*controller.addresses, *entry.addresses]
    return Url(scheme, hosts[0], port, matching.literal_path(rule)) if hosts else None


def _of_ingress_route(route: IngressRoute, controller: Controller, facts: Facts) -> tuple[str, int]:
    scheme = "https" if route.has_tls or route.entry_points == ("websecure",) else "http"
    return max(_served(route, controller, facts), key=_preference, default=(scheme, DEFAULT_PORTS[scheme]))


def _served(route: Ingress | IngressRoute, controller: Controller, facts: Facts) -> list[tuple[str, int]]:
    """Return the schemes and ports with which Traefik is known to serve a route."""
    settings = Settings(controller.pods)
    return [(settings.scheme_of(route, name), port) for _, port, name in entrances(route, controller, facts)]


def _preference(choice: tuple[str, int]) -> tuple[bool, bool]:
    return choice in DEFAULT_PORTS.items(), choice[0] == "https"


def _of_ingress(ingress: Ingress, host: str, services: Sequence[Service]) -> tuple[str, int]:
    secured = [pattern for certificate in ingress.certificates for pattern in certificate.hosts or ("",)]
    ports = {port for service in services for port in tcp_ports(service)}
    only_https = ports & WEB_PORTS == {443} or any(
        ingress.annotations.get(f"traefik.ingress.kubernetes.io/router.{key}") == value
        for key, value in (("tls", "true"), ("entrypoints", "websecure"))
    )
    has_certificate = any(matching.host_matches(pattern, host) for pattern in secured)
    scheme = "https" if only_https or has_certificate else "http"
    return scheme, DEFAULT_PORTS[scheme]
