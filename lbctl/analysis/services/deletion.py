"""Finds deleted Services whose object a finalizer keeps. Pure."""

from __future__ import annotations

import json

from config.text import join_limited
from lbctl.analysis.findings import Finding
from lbctl.facts.model import Facts
from lbctl.output.shell import pasteable
from metallb_py.kube.k3s import CLEANUP_FINALIZER
from metallb_py.kube.objects import Service


def finding(service: Service) -> Finding | None:
    """Return a finding if the Service waits for finalizers. The advice removes one, that of a load balancer first."""
    meta = service.metadata
    if not meta.deletion_timestamp or not meta.finalizers:
        return None
    first = CLEANUP_FINALIZER if CLEANUP_FINALIZER in meta.finalizers else meta.finalizers[0]
    patch = json.dumps({"metadata": {"$deleteFromPrimitiveList/finalizers": [first]}})
    command = pasteable("kubectl patch service -n {} {} -p {}", meta.namespace, meta.name, patch)
    text = f"it was deleted at {meta.deletion_timestamp}, but waits for the finalizer {join_limited(meta.finalizers, 3)}"
    return Finding("LB025", text, f"If the program that added {first} no longer runs, remove that finalizer: {command}.")


def check(facts: Facts) -> list[Finding] | None:
    """Return the findings of all Services; None if they could not be listed."""
    findings = {service.key: finding(service) for service in facts.visible_services}
    waiting = [problem.of_service(key) for key, problem in findings.items() if problem is not None]
    return None if facts.services is None and not waiting else waiting
