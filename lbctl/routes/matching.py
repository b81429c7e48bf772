"""Finds the rule that takes a request, and the listeners that take a route. Pure."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from dataclasses import replace
from typing import Final, NamedTuple

from lbctl.routes.model import (
    Entry,
    Gateway,
    HTTPRoute,
    Ingress,
    IngressRoute,
    Listener,
    Parent,
    PathMatch,
    Route,
    Routing,
    Rule,
)
from lbctl.routes.url import Url

_PATTERN_START: Final = re.compile(r".[?{]|/?\*|\.[*+]|[(\[\\$+]")
_REGEX_ANNOTATIONS: Final = ("/use-regex", "/rewrite-target", "/router.pathmatcher", "/path-regex")


class _Precedence(NamedTuple):
    """What makes a rule win over another, the most important first."""

    exact_host: bool
    host_length: int
    right_address: bool
    right_scheme: bool
    unconditional: bool
    exact_path: bool
    path_length: int
    published: bool


def host_matches(pattern: str, host: str, *, any_depth: bool = False) -> bool:
    """Return whether a host matches. A wildcard is one label in an Ingress or a certificate, and any number in a Gateway."""
    if not pattern.startswith("*."):
        return pattern in {"", host}
    if any_depth:
        return host.endswith(pattern[1:])
    return host.partition(".")[2] == pattern[2:]


def literal_path(rule: Rule) -> str:
    """Return what a rule's path has before any regular expression."""
    path = rule.path.removeprefix("^")
    return _PATTERN_START.split(path, maxsplit=1)[0] or "/"


def may_be_pattern(route: Route, rule: Rule) -> bool:
    """Return whether the controller may take a rule's path for a regular expression."""
    if rule.match is PathMatch.PATTERN:
        return True
    return isinstance(route, Ingress) and any(key.endswith(_REGEX_ANNOTATIONS) for key in route.annotations)


def _path_matches(route: Route, rule: Rule, path: str) -> bool:
    """A regular expression is not run: its dialect is the controller's, and it may take for ever."""
    if may_be_pattern(route, rule):
        return path.lower().startswith(literal_path(rule).lower())
    if rule.match is PathMatch.EXACT:
        return path == rule.path
    return f"{path}/".startswith(f"{rule.path.rstrip('/')}/")


def named_listeners(parent: Parent, gateway: Gateway) -> list[Listener]:
    """Return the HTTP and HTTPS listeners that a parentRef names."""
    web = [listener for listener in gateway.listeners if listener.protocol in {"HTTP", "HTTPS"}]
    return [listener for listener in web if parent.section in {"", listener.name} and parent.port in {0, listener.port}]


def shares_host(listener: Listener, route: Route) -> bool:
    """Return whether some host matches both a listener and a route."""
    for host in {rule.host for rule in route.rules} or {""}:
        if host_matches(listener.host, host, any_depth=True) or host_matches(host, listener.host, any_depth=True):
            return True
    return False


def takes(listener: Listener, url: Url) -> bool:
    """Return whether a listener has the scheme and host of a URL. Its Service may give it another port."""
    return listener.protocol.lower() == url.scheme and host_matches(listener.host, url.host, any_depth=True)


def entries_of(route: Route, routing: Routing) -> list[Entry]:
    """Return the objects that lead to a route's controller: the Gateways of an HTTPRoute, or else the route itself."""
    if isinstance(route, Ingress | IngressRoute):
        return [route]
    assert isinstance(route, HTTPRoute)
    gateways = (routing.gateway(parent) for parent in route.parents)
    return [gateway for gateway in gateways if gateway is not None]


def _listeners_of(route: Route, routing: Routing) -> Iterator[Listener]:
    if isinstance(route, HTTPRoute):
        for parent in route.parents:
            if gateway := routing.gateway(parent):
                yield from named_listeners(parent, gateway)


def rules_for_host(host: str, routing: Routing) -> Iterator[tuple[Route, Rule]]:
    """Yield the rules that apply to a host. An HTTPRoute without hosts has those of its listeners."""
    for route in routing.routes:
        inherited = {listener.host for listener in _listeners_of(route, routing)}
        for rule in route.rules:
            patterns = inherited if inherited and not rule.host else {rule.host}
            for pattern in sorted(patterns):
                if host_matches(pattern, host, any_depth=not isinstance(route, Ingress)):
                    yield route, replace(rule, host=pattern)


def route_for(url: Url, resolved: Collection[str], routing: Routing) -> Route | None:
    """Return the route that takes a request, with only the rule that does."""

    def precedence(candidate: tuple[Route, Rule]) -> _Precedence:
        route, rule = candidate
        addresses = {address for entry in entries_of(route, routing) for address in entry.addresses}
        listeners = list(_listeners_of(route, routing))
        leads_elsewhere = bool(addresses and known_ips) and addresses.isdisjoint(known_ips)
        return _Precedence(
            exact_host=rule.host == url.host,
            host_length=len(rule.host),
            right_address=not leads_elsewhere,
            right_scheme=not listeners or any(takes(listener, url) for listener in listeners),
            unconditional=not rule.needs,
            exact_path=rule.match is PathMatch.EXACT,
            path_length=0 if rule.match is PathMatch.DEFAULT else len(literal_path(rule)),
            published=bool(addresses),
        )

    entries: list[Ingress | Gateway] = [*routing.ingresses, *routing.gateways]
    known_ips = {address for entry in entries for address in entry.addresses if address in resolved}
    matching = [(route, rule) for route, rule in rules_for_host(url.host, routing) if _path_matches(route, rule, url.path)]
    if not matching:
        return None
    route, rule = max(matching, key=precedence)
    return replace(route, rules=(rule,))


def routes_to(service: str, routing: Routing) -> Iterator[Route]:
    """Yield the routes that send requests to a Service, each with only those rules and that backend."""
    for route in routing.routes:
        rules = []
        for rule in route.rules:
            backends = tuple(backend for backend in rule.backends if backend.key == service and backend.kind == "Service")
            if backends:
                rules.append(replace(rule, backends=backends))
        if rules:
            yield replace(route, rules=tuple(rules))
