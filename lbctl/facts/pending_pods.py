"""Reads the Pending Pods of one Service. A Pod without an IP is in no EndpointSlice, so no other fact shows it."""

from __future__ import annotations

from dataclasses import replace

from config.text import MESSAGE_MAX, sanitize
from lbctl.facts.api import pod_problem, try_list
from lbctl.facts.model import Facts, PendingPod
from metallb_py.kube.client import KubeClient
from metallb_py.kube.resources import PODS


async def read(client: KubeClient, facts: Facts, key: str) -> Facts:
    """Return the facts with the Pending Pods of a Service, if the user may list the Pods of its namespace."""
    service = facts.service(key)
    if service is None or not service.spec.selector:
        return facts
    labels = ",".join(f"{name}={value}" for name, value in service.spec.selector.items())
    namespace = service.metadata.namespace
    pending = await try_list(client, PODS.raw(), namespace, label_selector=labels, field_selector="status.phase=Pending")
    if pending is None:  # The reader roles lack the permission. The remedy of LB012 then says that Pods were not checked.
        return facts
    pods = []
    for pod in pending:
        if not pod.metadata.deletion_timestamp:
            problem = pod_problem(pod.document.get("status") or {})
            pods.append(PendingPod(pod.metadata.name, sanitize(problem, MESSAGE_MAX)))
    return replace(facts, pending_pods={**facts.pending_pods, key: tuple(sorted(pods))})
