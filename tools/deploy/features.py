"""Ends a deployment with the features that are turned on but cannot work on this cluster, as `lbctl status` reports them."""

from __future__ import annotations

import json
from collections.abc import Sequence

from lbctl.analysis.outages.availability import CODES
from tools.deploy import shell
from tools.deploy.cluster import Cluster, Document


def unavailable(cluster: Cluster, namespace: str) -> list[Document]:
    """Return the warnings about such features. If lbctl cannot tell, say so, because the deployment itself has succeeded."""
    result = shell.attempt(cluster.lbctl("status", "--metallb-namespace", namespace, "-o", "json"))
    if not result.stdout:
        shell.note(f"WARNING: lbctl cannot tell which features work: {shell.complaint(result)}")
        return []
    return [warning for warning in json.loads(result.stdout)["warnings"] if warning["code"] in CODES]


def report(cluster: Cluster, warnings: Sequence[Document]) -> None:
    """Print each warning, which has the reason and the cost, and its remedy."""
    for warning in warnings:
        shell.note(f"WARNING: {warning['code']}: {warning['finding']}")
        shell.note(cluster.advice(f"Fix: {warning['remedy']}"))
