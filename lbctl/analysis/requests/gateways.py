"""The hops of the Gateway API: a Gateway's class, status and listeners, and whether a route is attached."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import Final

from lbctl.analysis.explain.hops import Hop, State
from lbctl.analysis.requests.ingresses import TLS, UNREAD_CERTIFICATE
from lbctl.analysis.requests.results import doubtful, failed, some, too_new, unread
from lbctl.facts.model import Facts
from lbctl.routes import matching
from lbctl.routes.controllers import Controller, pod_ports_behind, ports_to
from lbctl.routes.model import Gateway, HTTPRoute, Listener, Parent, Routing, Survey
from metallb_py.kube.objects import Condition

PARENT: Final = "parent"
_MUST_HOLD: Final = frozenset({"Accepted", "Programmed", "ResolvedRefs"})
_ADVICE: Final = {
    "PortUnavailable": "Use a port that the controller listens on. For Traefik that is an entry point's, not its Service's.",
    "InvalidCertificateRef": "Create the TLS Secret in the Gateway's namespace, or correct tls.certificateRefs.",
    "RefNotPermitted": "Create a ReferenceGrant in the namespace of the object that is referred to.",
}
"""By the reason of a condition."""


def _rejection(name: str, conditions: Sequence[Condition], types: Collection[str] = _MUST_HOLD) -> Hop | None:
    """Return a failure in the controller's own words, if it has set a condition to False."""
    unmet = [condition for condition in conditions if condition.type in types and condition.status == "False"]
    if not unmet:
        return None
    condition = min(unmet, key=lambda candidate: candidate.type == "Programmed")  # Last, as it follows from the others.
    text = f"{condition.type} is False ({condition.reason}): {condition.message}".removesuffix(": ")
    return failed(name, "LB205", text, _ADVICE.get(condition.reason, ""))


def _is_accepted(conditions: Sequence[Condition]) -> bool:
    return any(condition.type == "Accepted" and condition.status == "True" for condition in conditions)


def gateway_class(gateway: Gateway, routing: Routing) -> Hop:
    """Judge the GatewayClass."""
    known = routing.class_of(gateway)
    if known is None and not routing.gateway_classes.complete:
        return unread("class", "GatewayClasses")
    if known is None:
        names = some(existing.name for existing in routing.gateway_classes)
        advice = f"Create it, or correct spec.gatewayClassName. The cluster has: {names}."
        return failed("class", "LB200", f"GatewayClass {gateway.class_name} does not exist", advice)
    if _is_accepted(known.conditions) or _is_accepted(gateway.conditions):
        return Hop("class", State.OK, f"{known.name}, for {known.controller}")
    text = f"no controller has accepted GatewayClass {known.name}"
    advice = (
        f"Check that a controller named {known.controller} runs, with the Gateway API turned on, and with its CRDs and RBAC."
    )
    return _rejection("class", known.conditions) or failed("class", "LB200", text, advice)


def used_listeners(gateway: Gateway, survey: Survey) -> list[Listener]:
    """Return the listeners on the request's path. One invalid listener can make a controller reject the whole Gateway."""
    if survey.all_listeners or not _is_accepted(gateway.conditions):
        return list(gateway.listeners)
    used = []
    for route in survey.routes:
        parents = route.parents if isinstance(route, HTTPRoute) else ()
        for parent in parents:
            if parent.key == gateway.key:
                used += [named for named in matching.named_listeners(parent, gateway) if matching.shares_host(named, route)]
    return [listener for listener in dict.fromkeys(used) if survey.url is None or matching.takes(listener, survey.url)]


def status(gateway: Gateway, controller: Controller, survey: Survey, facts: Facts) -> Iterator[Hop]:
    """Judge the listeners, and the Gateway's own conditions unless a listener explains them."""
    listeners = [_listener(listener, controller, facts) for listener in used_listeners(gateway, survey)]
    yield from listeners
    if any(listener.protocol == "HTTPS" for listener in used_listeners(gateway, survey)):
        yield Hop(TLS, State.NOT_TESTED, UNREAD_CERTIFICATE)
    if any(hop.state is State.FAIL for hop in listeners):
        return
    if rejection := _rejection("status", gateway.conditions):
        yield rejection
    elif not _is_accepted(gateway.conditions) and gateway.is_new:
        yield too_new("status", "no controller has accepted it")
    elif not _is_accepted(gateway.conditions):
        advice = f"Check that the controller watches namespace {gateway.namespace}, and see {controller.log}."
        result = doubtful if gateway.addresses else failed
        yield result("status", "LB205", "no controller has accepted its current spec", advice)


def _listener(listener: Listener, controller: Controller, facts: Facts) -> Hop:
    name = f"listener {listener.name}"
    if rejection := _rejection(name, listener.conditions):
        return replace(rejection, hint=_usable_port(listener, controller, facts))
    text = f"{listener.protocol} on port {listener.port}, for {listener.host or 'any host'}"
    if not _is_accepted(listener.conditions):
        return Hop(name, State.NOT_TESTED, f"{text}; its controller has not reported on it")
    has_port = any(ports_to(listener.port, service, facts) for service in controller.services)
    if controller.addresses and controller.pods and facts.slices is not None and not has_port:
        return failed(name, "LB211", f"no port of Service {controller} leads to port {listener.port}")
    return Hop(name, State.OK, text)


def _usable_port(listener: Listener, controller: Controller, facts: Facts) -> str:
    """Return the port that a listener should have, if it is rejected for having that of the controller's Service."""
    behind = pod_ports_behind(listener.port, controller.services, facts)
    is_unavailable = any(condition.reason == "PortUnavailable" for condition in listener.conditions)
    if not is_unavailable or not behind or listener.port in behind:
        return ""
    return f"Give listener {listener.name} port {min(behind)}, to which port {listener.port} of Service {controller} leads."


def routes(gateway: Gateway, survey: Survey) -> Iterator[Hop]:
    """Yield a hop if the routes of a whole Gateway cannot be followed."""
    if not survey.routing.http_routes.complete:
        yield unread("routes", "the HTTPRoutes of all namespaces")
    elif not survey.routes and any(listener.attached_routes for listener in gateway.listeners):
        yield Hop("routes", State.NOT_TESTED, "it has routes of other kinds than HTTPRoute")
    elif not survey.routes:
        advice = f"Give a route a parentRef with `name: {gateway.name}` and `namespace: {gateway.namespace}`."
        yield doubtful("routes", "LB203", "no route is attached", advice)


def parents(route: HTTPRoute, survey: Survey, facts: Facts) -> list[Hop]:
    """Judge whether a route is attached to its Gateways. A URL needs only one of them."""
    if not route.parents:
        return [failed(PARENT, "LB205", "it names no Gateway", "Add the Gateway to spec.parentRefs.")]
    hops = [_parent(route, parent, survey, facts) for parent in route.parents]
    attached = [hop for hop in hops if hop.state is State.OK]
    return attached if attached and survey.url is not None else hops


def references(route: HTTPRoute) -> Iterator[Hop]:
    """Yield a failure if the controller cannot resolve a backend or filter."""
    conditions = [condition for parent in route.parents for condition in parent.conditions]
    if rejection := _rejection("references", conditions, {"ResolvedRefs"}):
        yield rejection


def _parent(route: HTTPRoute, parent: Parent, survey: Survey, facts: Facts) -> Hop:
    rejection = _rejection(PARENT, parent.conditions, {"Accepted"})
    if parent.kind != "Gateway":
        return rejection or Hop(PARENT, State.NOT_TESTED, f"{parent.kind} {parent.key} is not followed")
    gateway = survey.routing.gateway(parent)
    if gateway is None and not survey.routing.gateways.complete:
        return rejection or unread(PARENT, "Gateways")
    if gateway is None:
        existing = some(other.key for other in survey.routing.gateways)
        advice = f"Correct the name and namespace in spec.parentRefs. The cluster has: {existing}."
        return failed(PARENT, "LB205", f"Gateway {parent.key} does not exist", advice)
    if mismatch := _mismatch(route, parent, gateway, survey, facts):
        return mismatch
    if _is_accepted(parent.conditions):
        return Hop(PARENT, State.OK, f"{gateway} has accepted it")
    if not _is_accepted(gateway.conditions):
        return Hop(PARENT, State.NOT_TESTED, f"{gateway} itself is not accepted")
    advice = f"Check that the controller watches namespace {route.namespace}, and read its log."
    return rejection or doubtful(PARENT, "LB205", f"{gateway} has not reported on its current spec", advice)


def _mismatch(route: HTTPRoute, parent: Parent, gateway: Gateway, survey: Survey, facts: Facts) -> Hop | None:
    """Return a failure if the rules of the Gateway API leave the route without a listener."""
    named = matching.named_listeners(parent, gateway)
    if not named:
        existing = some(f"{listener.name} ({listener.protocol} {listener.port})" for listener in gateway.listeners)
        wanted = " on port ".join(str(part) for part in (parent.section, parent.port) if part) or "at all"
        text = f"{gateway} has no HTTP or HTTPS listener {wanted}; it has {existing}"
        advice = "Correct the sectionName or port in spec.parentRefs, or add the listener."
        if any(listener.protocol in {"http", "https"} for listener in gateway.listeners):
            advice = "Write the listener's protocol in upper case."
        return failed(PARENT, "LB205", text, advice)
    for_host = [listener for listener in named if matching.shares_host(listener, route)]
    if not for_host:
        hosts = some(rule.host for rule in route.rules)
        text = f"{gateway} listens for {some(listener.host for listener in named)}, but not for {hosts}"
        return failed(PARENT, "LB205", text, "Match the route's hostnames to the listener's hostname.")
    allowing = [listener for listener in for_host if matching.allows(listener, gateway, route.namespace, facts)]
    if not allowing:
        text = f"listener {for_host[0].name} of {gateway} allows no routes from namespace {route.namespace}"
        return failed(PARENT, "LB205", text, "Admit that namespace in the listener's allowedRoutes.namespaces.")
    url = survey.url
    if url is not None and not any(matching.takes(listener, url) for listener in allowing):
        text = f"it is attached to no {url.scheme.upper()} listener of {gateway} for {url.host}"
        result = failed if set(survey.resolved) <= set(gateway.addresses) else doubtful  # A proxy may end TLS before it.
        return result(PARENT, "LB205", text, "Add such a listener and attach the route to it, or correct the URL.")
    return None
