"""Judges one hop of a request's path: the ingress controller's choice of a routing rule."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from difflib import get_close_matches
from typing import Final

from config.text import join_limited
from lbctl.analysis.explain.hops import Hop, State
from lbctl.analysis.requests.results import doubtful, failed, some, undecided, unread
from lbctl.facts.model import Facts
from lbctl.output.shell import pasteable
from lbctl.routes import matching
from lbctl.routes.controllers import Controller, services_at
from lbctl.routes.model import Ingress, PathMatch, Route, Routing, Rule, Survey
from lbctl.routes.traefik import Settings
from lbctl.routes.url import Url, ip_of

RULE: Final = "rule"
CHOICE: Final = "choice of rule"
_MATCH_ADVICE: Final = "Correct `match`, as in (Host(`a.example`) || Host(`b.example`)) && PathPrefix(`/api`)."
_DOUBTS_SHOWN: Final = 3
_SPLITTING_ANNOTATIONS: Final = ("/canary", "/router.entrypoints", "/router.priority")
"""With these, two Ingresses have the same host and path on purpose."""


def rules(route: Route, controllers: Sequence[Controller], routing: Routing) -> list[Hop]:
    """Judge a route's rules. Those without a problem share one hop."""
    if not route.rules:
        return [Hop(RULE, State.NOT_TESTED, "it has no path with a backend", hint="In spec.rules, give the host `http.paths`.")]
    hops = [_rule(route, rule, controllers, routing) for rule in route.rules]
    passed = [hop.text for hop in hops if hop.state is State.OK]
    others = [hop for hop in hops if hop.state is not State.OK]
    return [Hop(RULE, State.OK, join_limited(passed, 8)), *others] if passed else others


def choice(survey: Survey) -> Iterator[Hop]:
    """Yield a hop unless it is known which requests the survey's rules take."""
    unknown = [condition for route in survey.routes for rule in route.rules for condition in rule.unknown]
    unknown += [f"the pattern {rule.path}" for route in survey.routes for rule in route.rules if _is_pattern(route, rule)]
    doubts = [f"lbctl does not evaluate {some(unknown)}", *survey.doubts] if unknown else survey.doubts
    if survey.miss is not None:
        yield Hop(CHOICE, State.NOT_TESTED, f"this rule only comes closest: {survey.miss.value}")
    elif doubts:
        yield Hop(CHOICE, State.NOT_TESTED, "; ".join(doubts[:_DOUBTS_SHOWN]))


def _is_pattern(route: Route, rule: Rule) -> bool:
    return matching.may_be_pattern(route, rule) and matching.literal_path(rule) != rule.path


def application(route: Route) -> Iterator[Hop]:
    """Yield the hop that only a request through the controller can test."""
    if served := [rule for rule in route.rules if rule.backends]:
        yield Hop("application", State.NOT_TESTED, f"whether it accepts a proxy's request for {some(served)}")


def _rule(route: Route, rule: Rule, controllers: Sequence[Controller], routing: Routing) -> Hop:
    products = {controller.product for controller in controllers}
    if mistake := Settings(controllers[0].pods if controllers else ()).mistake_in(rule):
        return failed(RULE, "LB206", f"Traefik drops the rule for {rule.host or 'any host'}: it has {mistake}", _MATCH_ADVICE)
    if "header host" in rule.needs and products == {"traefik"}:
        advice = "Remove that match, and name the host in spec.hostnames."
        return doubtful(RULE, "LB203", f"{rule} matches on the header Host, which Traefik's header matches do not see", advice)
    if not rule.backends and rule.has_filters and not rule.unknown:
        return Hop(RULE, State.OK, f"{rule} to a filter")
    if not rule.backends and not rule.has_filters:
        return failed(RULE, "LB204", f"{rule} has no backend", "Give the rule a backendRef with a weight above 0.")
    if "*" in rule.path and not matching.may_be_pattern(route, rule):
        advice = f"Use the prefix {matching.literal_path(rule)}, which matches all paths below it."
        return doubtful(RULE, "LB203", f"{rule} is compared literally, and not as a pattern", advice)
    if isinstance(route, Ingress) and (rival := _rival(route, rule, routing)):
        advice = "Only one of them gets the requests. Remove the other rule."
        return doubtful(RULE, "LB203", f"{rival} sends {rule} to another backend", advice)
    hop = Hop(RULE, State.OK, f"{'exactly ' if rule.match is PathMatch.EXACT else ''}{rule} to {some(rule.backends)}")
    if rule.needs:
        return replace(hop, text=f"{hop.text} (only with its {some(rule.needs)})")
    return hop


def _rival(ingress: Ingress, rule: Rule, routing: Routing) -> Ingress | None:
    """Return another Ingress of the same controller with the same host and path."""
    if rule.match is PathMatch.DEFAULT:
        return None
    for other in routing.ingresses:
        if other.key == ingress.key or other.wanted_class != ingress.wanted_class or other.addresses != ingress.addresses:
            continue
        for candidate in other.rules:
            same_requests = (candidate.host, candidate.path, candidate.match) == (rule.host, rule.path, rule.match)
            if same_requests and candidate.backends != rule.backends and not _split_on_purpose(ingress, other):
                return other
    return None


def _split_on_purpose(first: Ingress, second: Ingress) -> bool:
    return any(key.endswith(_SPLITTING_ANNOTATIONS) for key in (*first.annotations, *second.annotations))


def unmatched(url: Url, survey: Survey, facts: Facts) -> Hop:
    """Return the hop of a URL that no known rule takes. An unknown host is no failure, because not all routes are read."""
    routing = survey.routing
    if not (routing.ingresses.complete and routing.http_routes.complete and routing.ingress_routes.complete):
        hop = unread(RULE, "the Ingresses, HTTPRoutes and IngressRoutes of all namespaces")
        return replace(hop, text=f"no known rule matches, but {hop.text}")
    if others := matching.other_routes_for(url.host, routing):
        return Hop(RULE, State.NOT_TESTED, f"no known rule matches, but lbctl does not follow {some(others)}")
    paths = []
    for route, rule in matching.rules_for_host(url.host, routing):
        if matching.is_meant_for(rule, url.host) and str(route) not in survey.elsewhere:
            paths.append(f"{'exactly ' if rule.match is PathMatch.EXACT else ''}{rule.path} in {route}")
    if paths:
        advice = "Add a rule for that path, or use a prefix that covers it."
        return failed(RULE, "LB203", f"no rule for {url.host} matches the path {url.path}; there is {some(paths)}", advice)
    hosts = sorted({rule.host for route in routing.routes for rule in route.rules} - {""})
    text = f"no Ingress, HTTPRoute or IngressRoute has a rule for the host {url.host}"
    published = {address for entry in (*routing.ingresses, *routing.gateways) for address in entry.addresses}
    if plain := [service.key for ip in survey.resolved if ip not in published for service in services_at(ip, facts)]:
        advice = (
            f"If Service {plain[0]} is no ingress controller, it needs no rule; run {pasteable('lbctl explain {}', plain[0])}."
        )
        return undecided(RULE, "LB203", text, advice)
    if hosts and ip_of(url.host):
        return failed(RULE, "LB203", text, f"Rules match the name in the URL. Use one of these: {some(hosts)}.")
    if similar := get_close_matches(url.host, hosts):
        text += f"; there is {some(similar)}"
    advice = "Add a rule for that host, unless another kind of route or a file of the controller has one."
    return undecided(RULE, "LB203", text, advice)
