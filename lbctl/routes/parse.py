"""Turns the API's Ingresses, other routes, Gateways and classes into those of model.py. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from config.model import Requirement, Selector
from lbctl.documents.trees import Object, at, objects_at
from lbctl.routes import known_settings, traefik_rules
from lbctl.routes.model import (
    CLASS_ANNOTATION,
    Backend,
    Certificate,
    ControllerClass,
    Gateway,
    HTTPRoute,
    Ingress,
    IngressRoute,
    Listener,
    OtherRoute,
    Parent,
    PathMatch,
    Rule,
)
from metallb_py.kube.objects import Condition, RawObject

_DEFAULT_CLASS: Final = "ingressclass.kubernetes.io/is-default-class"
_MATCHES: Final = {"Exact": PathMatch.EXACT, "Prefix": PathMatch.PREFIX, "PathPrefix": PathMatch.PREFIX}
_NEW: Final = timedelta(seconds=90)
"""For this long, an object may still lack a status: ingress-nginx publishes addresses only once a minute."""


def ingress(raw: RawObject) -> Ingress:
    """Parse an Ingress."""
    certificates = []
    for entry in objects_at(raw.document, "spec.tls"):
        name = at(entry, "secretName", "")
        secret = f"{raw.metadata.namespace}/{name}" if name else ""
        certificates.append(Certificate(tuple(at(entry, "hosts", list[str]())), secret))
    published = objects_at(raw.document, "status.loadBalancer.ingress")
    return Ingress(
        key=raw.key,
        rules=tuple(_ingress_rules(raw)),
        class_name=at(raw.document, "spec.ingressClassName", ""),
        addresses=tuple(at(entry, "ip", "") or at(entry, "hostname", "") for entry in published),
        certificates=tuple(certificates),
        annotations=raw.metadata.annotations or {},
        unknown_settings=tuple(known_settings.unknown_annotations(raw.metadata.annotations or {})),
        is_new=_is_new(raw),
    )


def _is_new(raw: RawObject) -> bool:
    created = raw.metadata.creation_timestamp
    return bool(created) and abs(datetime.now(UTC) - datetime.fromisoformat(created)) < _NEW


def _ingress_rules(raw: RawObject) -> Iterator[Rule]:
    namespace = raw.metadata.namespace
    for rule in objects_at(raw.document, "spec.rules"):
        host = at(rule, "host", "")
        paths = objects_at(rule, "http.paths")
        for path in paths:
            match = _MATCHES.get(at(path, "pathType", ""), PathMatch.PATTERN)
            yield Rule(host, at(path, "path", "") or "/", match, (_ingress_backend(path["backend"], namespace),))
    if default := at(raw.document, "spec.defaultBackend", dict[str, Any]()):
        yield Rule("", "/", PathMatch.DEFAULT, (_ingress_backend(default, namespace),))


def _ingress_backend(backend: Object, namespace: str) -> Backend:
    if "resource" in backend:
        return Backend(f"{namespace}/{at(backend, 'resource.name', '')}", kind=at(backend, "resource.kind", ""))
    number = at(backend, "service.port.number", 0)
    name = at(backend, "service.port.name", "")
    return Backend(f"{namespace}/{at(backend, 'service.name', '')}", number or name)


def http_route(raw: RawObject) -> HTTPRoute:
    """Parse an HTTPRoute."""
    namespace = raw.metadata.namespace
    answers = {}
    for status in objects_at(raw.document, "status.parents"):
        answers[_parent(status.get("parentRef", {}), namespace)] = _conditions(status, raw)
    asked = [_parent(reference, namespace) for reference in objects_at(raw.document, "spec.parentRefs")]
    parents = tuple(replace(parent, conditions=answers.get(parent, ())) for parent in asked)
    unknown = known_settings.unknown_in_http_route(at(raw.document, "spec", dict[str, Any]()))
    return HTTPRoute(key=raw.key, rules=tuple(_route_rules(raw)), parents=parents, unknown_settings=tuple(unknown))


def _key(reference: Object, namespace: str) -> str:
    return f"{at(reference, 'namespace', '') or namespace}/{at(reference, 'name', '')}"


def _parent(reference: Object, namespace: str) -> Parent:
    kind = at(reference, "kind", "Gateway")
    return Parent(_key(reference, namespace), kind, at(reference, "sectionName", ""), at(reference, "port", 0))


def _route_rules(raw: RawObject) -> Iterator[Rule]:
    hosts = at(raw.document, "spec.hostnames", list[str]()) or [""]
    rules = objects_at(raw.document, "spec.rules")
    for position, rule in enumerate(rules):
        priority = len(rules) - position
        backends = tuple(_route_backends(rule, raw.metadata.namespace))
        filters = objects_at(rule, "filters")
        references = [entry["extensionRef"] for entry in filters if known_settings.is_middleware(entry)]
        middlewares = tuple(_key(reference, raw.metadata.namespace) for reference in references)
        for match in objects_at(rule, "matches") or [{}]:
            how = _MATCHES.get(at(match, "path.type", "PathPrefix"), PathMatch.PATTERN)
            needs = tuple(_needs(match))
            path = at(match, "path.value", "/")
            for host in hosts:
                parsed = Rule(host, path, how, backends, needs, bool(filters), middlewares=middlewares)
                yield replace(parsed, priority=priority, specificity=_specificity(match))


def _specificity(match: Object) -> int:
    return 1000 * ("method" in match) + 100 * len(objects_at(match, "headers")) + 10 * len(objects_at(match, "queryParams"))


def _needs(match: Object) -> Iterator[str]:
    method = at(match, "method", "GET")
    if method != "GET":
        yield f"method {method}"
    for header in objects_at(match, "headers"):
        yield f"header {at(header, 'name', '').lower()}"
    for parameter in objects_at(match, "queryParams"):
        yield f"query parameter {at(parameter, 'name', '')}"


def _route_backends(rule: Object, namespace: str) -> Iterator[Backend]:
    for reference in objects_at(rule, "backendRefs"):
        kind = at(reference, "kind", "Service")
        group = at(reference, "group", "")
        if group not in {"", "core"}:
            kind += f".{group}"
        if at(reference, "weight", 1) > 0:
            yield Backend(_key(reference, namespace), at(reference, "port", 0), kind)


def ingress_route(raw: RawObject) -> IngressRoute:
    """Parse an IngressRoute."""
    namespace = raw.metadata.namespace
    annotations = raw.metadata.annotations or {}
    routes = objects_at(raw.document, "spec.routes")
    secret = at(raw.document, "spec.tls.secretName", "")
    return IngressRoute(
        key=raw.key,
        rules=tuple(rule for route in routes for rule in _traefik_rules(route, raw)),
        class_name=at(raw.document, "spec.ingressClassName", "") or annotations.get(CLASS_ANNOTATION, ""),
        entry_points=tuple(at(raw.document, "spec.entryPoints", list[str]())),
        has_tls=at(raw.document, "spec", dict[str, Any]()).get("tls") is not None,
        certificates=(Certificate((), f"{namespace}/{secret}"),) if secret else (),
        is_in_old_group=is_in_old_group(raw),
        unknown_settings=tuple(known_settings.unknown_in_ingress_route(at(raw.document, "spec", dict[str, Any]()))),
    )


def is_in_old_group(raw: RawObject) -> bool:
    """Return whether an object is in the API group that Traefik 3 no longer reads."""
    return at(raw.document, "apiVersion", "").startswith("traefik.containo.us/")


def middleware_reference(reference: Object, namespace: str) -> str:
    """Return a reference to a Middleware as namespace/name, or as name@provider."""
    name = at(reference, "name", "")
    return name if "@" in name else _key(reference, namespace)


def _traefik_rules(route: Object, raw: RawObject) -> Iterator[Rule]:
    backends = []
    for service in objects_at(route, "services"):
        port = at(service, "port", 0) or at(service, "port", "")
        if at(service, "weight", 1) > 0:
            backends.append(Backend(_key(service, raw.metadata.namespace), port, at(service, "kind", "Service")))
    # In multi-layer routing, a route without Services passes requests on to those that name it as their parent.
    is_layered = not backends or bool(objects_at(raw.document, "spec.parentRefs"))
    middlewares = tuple(middleware_reference(entry, raw.metadata.namespace) for entry in objects_at(route, "middlewares"))
    match = at(route, "match", "")
    priority = at(route, "priority", 0) or len(match.encode())
    for rule in traefik_rules.alternatives(match):
        unknown = (*rule.unknown, "parentRefs") if is_layered else rule.unknown
        old_syntax = "" if "syntax" in route else rule.old_syntax
        yield replace(
            rule,
            backends=tuple(backends),
            has_filters=is_layered,
            unknown=unknown,
            priority=priority,
            middlewares=middlewares,
            old_syntax=old_syntax,
        )


def other_route(kind: str, raw: RawObject) -> OtherRoute | None:
    """Parse a route of a kind that is not followed; None if it only serves a mesh."""
    spec = at(raw.document, "spec", dict[str, Any]())
    parent_kinds = {at(parent, "kind", "Gateway") for parent in objects_at(spec, "parentRefs")}
    is_istio = at(raw.document, "apiVersion", "").startswith("networking.istio.io/")
    if parent_kinds == {"Service"} or (is_istio and set(at(spec, "gateways", list[str]())) <= {"mesh"}):
        return None
    words = re.findall(r"[\w*.-]+", str(spec))
    return OtherRoute(kind, raw.key, frozenset(word for word in words if "." in word))


def gateway(raw: RawObject) -> Gateway:
    """Parse a Gateway."""
    statuses = {at(status, "name", ""): status for status in objects_at(raw.document, "status.listeners")}
    listeners = []
    for spec in objects_at(raw.document, "spec.listeners"):
        name = at(spec, "name", "")
        status = statuses.get(name, {})
        listener = Listener(
            name=name,
            port=at(spec, "port", 0),
            protocol=at(spec, "protocol", ""),
            host=at(spec, "hostname", ""),
            routes_from=at(spec, "allowedRoutes.namespaces.from", "Same"),
            namespaces=selector(spec, "allowedRoutes.namespaces.selector"),
            attached_routes=at(status, "attachedRoutes", 0),
            conditions=_conditions(status, raw),
        )
        listeners.append(listener)
    return Gateway(
        key=raw.key,
        class_name=at(raw.document, "spec.gatewayClassName", ""),
        addresses=tuple(at(entry, "value", "") for entry in objects_at(raw.document, "status.addresses")),
        listeners=tuple(listeners),
        is_new=_is_new(raw),
        conditions=_conditions(raw.document.get("status", {}), raw),
    )


def controller_class(raw: RawObject) -> ControllerClass:
    """Parse an IngressClass or a GatewayClass."""
    annotations = raw.metadata.annotations or {}
    return ControllerClass(
        name=raw.metadata.name,
        controller=at(raw.document, "spec.controller", "") or at(raw.document, "spec.controllerName", ""),
        is_default=annotations.get(_DEFAULT_CLASS) == "true",
        labels=raw.metadata.labels or {},
        conditions=_conditions(raw.document.get("status", {}), raw),
    )


def selector(tree: Object, path: str) -> Selector:
    """Parse the label selector at a path. An absent one selects everything."""
    labels = at(tree, f"{path}.matchLabels", dict[str, str]())
    requirements = [Requirement(key, "In", frozenset({value})) for key, value in labels.items()]
    for expression in objects_at(tree, f"{path}.matchExpressions"):
        values = frozenset(at(expression, "values", list[str]()))
        requirements.append(Requirement(expression["key"], expression["operator"], values))
    return Selector(tuple(requirements))


def _conditions(status: Object, raw: RawObject) -> tuple[Condition, ...]:
    """Return the conditions, except for those about an earlier version of the spec."""
    generation = raw.metadata.generation
    conditions = []
    for entry in objects_at(status, "conditions"):
        if at(entry, "observedGeneration", generation) >= generation:
            condition = Condition(
                type=at(entry, "type", ""),
                status=at(entry, "status", ""),
                reason=at(entry, "reason", ""),
                message=at(entry, "message", ""),
            )
            conditions.append(condition)
    return tuple(conditions)
