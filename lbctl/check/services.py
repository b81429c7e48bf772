"""Validates Services in files: their annotations by the controller's rules, and their traffic policy. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

import msgspec

from config import aggregation, known_annotations
from config.codes import CODES
from config.model import Config, Pool
from config.problem import Finding, Severity
from config.rules import ANNOUNCE_WHILE_TERMINATING, OWN_PREFIX
from config.text import sanitize
from controller import observe
from controller.decide import host_parts
from controller.decide.world import Service
from metallb_py.kube import objects
from speaker.decide.direct_return import DIRECT_RETURN

_NEEDS_LOCAL: Final = "it has no effect with externalTrafficPolicy: Cluster"


def findings(document: Mapping[str, Any], *, with_bgp: bool = False) -> Iterator[Finding]:
    """Yield unknown annotations, requests that cannot be parsed, and annotations that would have no effect.

    `with_bgp` says that the files also have a BGPAdvertisement.
    """
    try:
        service = msgspec.convert(document, objects.Service)
    except msgspec.ValidationError:
        return  # The API server reports that itself.
    yield from known_annotations.unknown("Service", service.metadata.annotations or {})
    yield from _switch(service, DIRECT_RETURN, "" if with_bgp else f"{_NEEDS_LOCAL} in layer 2 mode")
    yield from _switch(service, ANNOUNCE_WHILE_TERMINATING, _NEEDS_LOCAL)
    seen = observe.service(service)
    if seen.request_problem:
        yield _request_finding(seen.request_problem, Severity.ERROR)
    if seen.misspelled_request and seen.load_balancer:
        yield _request_finding(f"a new Service would stay pending; {seen.misspelled_request}", Severity.WARNING)
    if seen.retention_problem:
        yield _request_finding(seen.retention_problem, Severity.WARNING)


def _request_finding(problem: str, severity: Severity) -> Finding:
    """Return the finding for one of the controller's messages, which have the remedy after a semicolon."""
    message, _, remedy = problem.partition("; ")
    return Finding("", "request", message, remedy, severity=severity)


def _switch(service: objects.Service, annotation: str, cluster_warning: str) -> Iterator[Finding]:
    """Check an annotation that turns a feature on or off. `cluster_warning` is empty if it works with both traffic policies."""
    annotations = service.metadata.annotations or {}
    value = annotations.get(annotation, "false")
    has_cluster_policy = service.spec.type == "LoadBalancer" and service.spec.external_traffic_policy != "Local"
    if value not in {"true", "false"}:
        message = f'invalid value "{sanitize(value)}"'
        remedy = 'set it to "true" or "false"'
    elif value == "true" and has_cluster_policy and cluster_warning:
        message = cluster_warning
        remedy = "set spec.externalTrafficPolicy to Local"
    else:
        return
    path = f'metadata.annotations["{annotation}"]'
    yield Finding(path, annotation.removeprefix(OWN_PREFIX), message, remedy, severity=Severity.WARNING)


def against_pools(document: Mapping[str, Any], config: Config) -> Iterator[Finding]:
    """Yield the warnings that depend on the pools from which a Service may get its IPs."""
    try:
        service = msgspec.convert(document, objects.Service)
    except msgspec.ValidationError:
        return
    seen = observe.service(service)
    if not seen.load_balancer:
        return
    pools = _possible_pools(seen, config)
    if seen.wanted_host_part and pools:
        problem = host_parts.request_problem(seen.wanted_host_part, pools[0])
        if problem:
            yield _request_finding(problem, Severity.WARNING)
    if service.spec.external_traffic_policy == "Local":
        yield from _aggregated(seen, pools, config)


def _possible_pools(service: Service, config: Config) -> list[Pool]:
    whole_ips = [address for address in service.wanted_addresses if address != service.wanted_host_part]
    if whole_ips:
        return [pool for pool in config.pools.values() if whole_ips[0] in pool]
    if service.wanted_pool:
        return [pool for pool in config.pools.values() if pool.name == service.wanted_pool]
    return [pool for pool in config.pools.values() if pool.auto_assign]


def _aggregated(seen: Service, pools: list[Pool], config: Config) -> Iterator[Finding]:
    """Yield a warning for a Local Service if every pool that it may get is advertised only as an aggregate."""
    versions: list[int] = [address.version for address in seen.wanted_addresses]
    if not versions:
        versions = [seen.primary]
    warnings = [aggregation.without_host_route(config, pool, seen.labels, versions) for pool in pools]
    if warnings and all(warnings):
        remedy = CODES[aggregation.CODE].remedy
        remedy = remedy[0].lower() + remedy[1:].removesuffix(".")
        yield Finding("spec.externalTrafficPolicy", "aggregated", warnings[0], remedy, severity=Severity.WARNING)
