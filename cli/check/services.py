"""Validates Services in files: their annotations by the controller's rules, and their traffic policy. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from config import aggregation, known_annotations
from config.codes import CODES
from config.model import Config
from config.problem import Finding, Severity
from config.text import sanitize
from controller import observe
from kube import objects
from speaker.decide.shares import DIRECT_RETURN


def findings(document: Mapping[str, Any]) -> Iterator[Finding]:
    """Yield unknown annotations, requests that cannot be parsed, and direct server return that would have no effect."""
    try:
        service = msgspec.convert(document, objects.Service)
    except msgspec.ValidationError:
        return  # The API server reports that itself.
    yield from known_annotations.unknown("Service", service.metadata.annotations or {})
    yield from _direct_return(service)
    seen = observe.service(service)
    for problem in filter(None, (seen.request_problem, seen.retention_problem)):
        message, _, remedy = problem.partition("; ")
        yield Finding(
            "", "request", message, remedy, severity=Severity.ERROR if problem is seen.request_problem else Severity.WARNING
        )


def _direct_return(service: objects.Service) -> Iterator[Finding]:
    value = (service.metadata.annotations or {}).get(DIRECT_RETURN, "false")
    if value not in {"true", "false"}:
        message, remedy = f'invalid value "{sanitize(value)}"', 'set it to "true" or "false"'
    elif value == "true" and service.spec.type == "LoadBalancer" and service.spec.external_traffic_policy != "Local":
        message, remedy = "it has no effect with externalTrafficPolicy: Cluster", "set spec.externalTrafficPolicy to Local"
    else:
        return
    path = f'metadata.annotations["{DIRECT_RETURN}"]'
    yield Finding(path, "direct-server-return", message, remedy, severity=Severity.WARNING)


def aggregated(document: Mapping[str, Any], config: Config) -> Iterator[Finding]:
    """Yield a warning for a Local Service if every pool that it may get is advertised only as an aggregate."""
    try:
        service = msgspec.convert(document, objects.Service)
    except msgspec.ValidationError:
        return
    seen = observe.service(service)
    if not seen.load_balancer or service.spec.external_traffic_policy != "Local":
        return
    if seen.wanted_addresses:
        pools = [one for one in config.pools.values() if seen.wanted_addresses[0] in one]
    else:
        pools = [
            one for one in config.pools.values() if (one.name == seen.wanted_pool if seen.wanted_pool else one.auto_assign)
        ]
    versions: list[int] = [one.version for one in seen.wanted_addresses] or [seen.primary]
    warnings = [aggregation.without_host_route(config, one, seen.labels, versions) for one in pools]
    if warnings and all(warnings):
        remedy = CODES[aggregation.CODE].remedy
        remedy = remedy[0].lower() + remedy[1:].removesuffix(".")
        yield Finding("spec.externalTrafficPolicy", "aggregated", warnings[0], remedy, severity=Severity.WARNING)
