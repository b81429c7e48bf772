"""Compares a request with hosts and paths, and finds the listeners that take a route. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from config.selectors import matches
from lbctl.facts.model import Facts, labels_of
from lbctl.routes.model import (
    Entry,
    Fit,
    Gateway,
    HTTPRoute,
    Ingress,
    IngressRoute,
    Listener,
    OtherRoute,
    Parent,
    PathMatch,
    Route,
    Routing,
    Rule,
)
from lbctl.routes.url import Url

_PATTERN_START: Final = re.compile(r".[?{]|/?\*|\.[*+]|[(\[\\$+]")
_REGEX_ANNOTATIONS: Final = ("/use-regex", "/rewrite-target", "/router.pathmatcher", "/path-regex")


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


def has_prefix(path: str, prefix: str) -> bool:
    """Return whether a path starts with the whole segments of a prefix."""
    return f"{path}/".startswith(f"{prefix.rstrip('/')}/")


def path_fit(route: Route, rule: Rule, path: str) -> Fit:
    """Compare a path as the Ingress and Gateway API specifications do."""
    by_specification = Fit.of(path == rule.path if rule.match is PathMatch.EXACT else has_prefix(path, rule.path))
    if not may_be_pattern(route, rule):
        return by_specification
    is_plain = literal_path(rule) == rule.path
    if is_plain and by_specification and (isinstance(route, Ingress) or path == rule.path):
        return Fit.YES
    # A regular expression is not run: its dialect is the controller's, and it may take for ever.
    return min(Fit.MAYBE, Fit.of(path.lower().startswith(literal_path(rule).lower())))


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


def allows(listener: Listener, gateway: Gateway, namespace: str, facts: Facts) -> bool:
    """Return whether a listener admits the routes of a namespace, as far as is known."""
    if listener.routes_from == "Same":
        return namespace == gateway.namespace
    labels = labels_of(facts.namespaces).get(namespace)
    return listener.routes_from != "Selector" or labels is None or matches(listener.namespaces, labels)


def attached_listeners(route: HTTPRoute, gateway: Gateway, facts: Facts) -> Iterator[Listener]:
    """Yield the listeners of a Gateway that a route names, and that admit it."""
    for parent in route.parents:
        is_rejected = any(condition.type == "Accepted" and condition.status == "False" for condition in parent.conditions)
        if (parent.kind, parent.key) == (gateway.kind, gateway.key) and not is_rejected:
            named = named_listeners(parent, gateway)
            yield from (listener for listener in named if allows(listener, gateway, route.namespace, facts))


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


def other_routes_for(host: str, routing: Routing) -> list[OtherRoute]:
    """Return the routes of other kinds that name a host."""
    return [route for route in routing.other_routes if any(host_matches(word, host, any_depth=True) for word in route.hosts)]


def is_meant_for(rule: Rule, host: str) -> bool:
    """Return whether the user may have meant a rule for this host, although it misses. A redirect for many hosts is not."""
    if rule.mistake and not rule.host:
        return False
    return rule.host == host or not all(backend.is_built_in for backend in rule.backends)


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
