"""Warns about Local Services that have only an aggregate route, and no host route (config/aggregation.py). Pure."""

from __future__ import annotations

from collections.abc import Iterable

from config import aggregation
from lbctl.analysis.findings import Finding
from lbctl.analysis.planners.prediction import compiled
from lbctl.facts.model import Facts, assigned_ips
from metallb_py.kube import objects


def warnings(services: Iterable[objects.Service], facts: Facts) -> list[Finding]:
    """Return a finding for each of these Services that is affected."""
    local = [service for service in services if service.spec.external_traffic_policy == "Local"]
    if not local:
        return []
    config = compiled(facts).config
    findings = []
    for service in local:
        addresses = assigned_ips(service)
        pool = config.pool_of(addresses)
        if pool is None:
            continue
        versions = {address.version for address in addresses}
        labels = service.metadata.labels or {}
        if text := aggregation.without_host_route(config, pool, labels, versions):
            findings.append(Finding(aggregation.CODE, f"{service.key}: {text}"))
    return findings
