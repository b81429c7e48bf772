"""The fields and annotations of routes that are known to let a request pass, or that lbctl checks elsewhere. Pure.

Any other is reported as not checked. So a new entry needs evidence, such as tests/integration/lbctl/test_traefik_mistakes.py.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from lbctl.documents.trees import at, objects_at

_ANY: Final = "(?s).*"
_BOOLEAN: Final = "true|false"
_NUMBER: Final = r"\d{1,9}"
_ANNOTATIONS: Final = {
    "traefik.ingress.kubernetes.io": {
        **dict.fromkeys(("router.entrypoints", "router.middlewares"), r"|[\w@-]+(, ?[\w@-]+)*"),
        **dict.fromkeys(("router.tls", "service.passhostheader", "service.sticky.cookie"), _BOOLEAN),
        "router.priority": _NUMBER,
        "router.pathmatcher": "Path|PathPrefix|PathRegexp",
    },
    "nginx.ingress.kubernetes.io": {
        **dict.fromkeys(("auth-url", "allowlist-source-range", "whitelist-source-range", "denylist-source-range"), _ANY),
        **dict.fromkeys(("ssl-redirect", "use-regex", "enable-cors"), _BOOLEAN),
        **dict.fromkeys(("proxy-connect-timeout", "proxy-read-timeout", "proxy-send-timeout"), _NUMBER),
        "proxy-body-size": r"\d+[kKmMgG]?",
        "backend-protocol": "HTTPS?",
    },
}
"""A pattern for the known values of each annotation, by its prefix and name."""
_CONTROLLER_PREFIX: Final = re.compile(r"(^|\.)ingress\.kubernetes\.io$|^nginx\.(org|com)$")
_INGRESS_ROUTE: Final = frozenset({"routes", "entryPoints", "tls", "ingressClassName"})
_TLS: Final = frozenset({"secretName", "domains"})
_RULE: Final = frozenset({"kind", "match", "priority", "services", "middlewares", "observability"})
_SERVICE: Final = frozenset({"kind", "name", "namespace", "port", "weight", "passHostHeader", "sticky"})
_FILTERS: Final = frozenset({"RequestHeaderModifier", "ResponseHeaderModifier", "URLRewrite"})


def unknown_annotations(annotations: Mapping[str, str]) -> Iterator[str]:
    """Yield the annotations for an ingress controller whose name or value is not on the list."""
    for key, value in annotations.items():
        prefix, _, name = key.partition("/")
        values = _ANNOTATIONS.get(prefix, {}).get(name)
        is_known = values is not None and re.fullmatch(values, value)
        if _CONTROLLER_PREFIX.search(prefix) and not is_known:
            yield f"the annotation {name}"


def unknown_in_ingress_route(spec: Mapping[str, Any]) -> Iterator[str]:
    """Yield the fields of an IngressRoute that are not on the lists."""
    yield from (f"spec.{name}" for name in spec if name not in _INGRESS_ROUTE)
    yield from (f"tls.{name}" for name in at(spec, "tls", dict[str, Any]()) if name not in _TLS)
    for rule in objects_at(spec, "routes"):
        yield from (f"routes.{name}" for name in rule if name not in _RULE)
        if rule.get("kind", "Rule") != "Rule":
            yield "routes.kind"
        if "||" in at(rule, "match", ""):  # An invalid value in one alternative ends the others too.
            yield from re.findall(r"(?i)\b(?:\w+Regexp|ClientIP)(?=\()", rule["match"])
        for service in objects_at(rule, "services"):
            yield from (f"services.{name}" for name in service if name not in _SERVICE)


def unknown_in_http_route(spec: Mapping[str, Any]) -> Iterator[str]:
    """Yield the filters and timeouts of an HTTPRoute that are not on the list."""
    for rule in objects_at(spec, "rules"):
        if "timeouts" in rule:
            yield "its timeouts"
        if any(backend.get("filters") for backend in objects_at(rule, "backendRefs")):
            yield "the filters of a backendRef"
        for entry in objects_at(rule, "filters"):
            name = at(entry, "extensionRef.name", "")
            if is_middleware(entry) and not re.fullmatch(r"\w+(-\w+)*", name):  # Traefik 3.7 finds none with a dot.
                yield f"a Middleware named like {name}"
            elif entry.get("type") not in _FILTERS and not is_middleware(entry):
                yield f"the filter {at(entry, 'extensionRef.kind', '') or entry.get('type')}"


def is_middleware(http_filter: Mapping[str, Any]) -> bool:
    """Return whether a filter of an HTTPRoute names one of Traefik's Middlewares."""
    reference = at(http_filter, "extensionRef", dict[str, Any]())
    return (reference.get("group"), reference.get("kind")) == ("traefik.io", "Middleware")
