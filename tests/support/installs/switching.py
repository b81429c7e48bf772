"""What the tests of a switch share: the parts of a plan that a user pastes, and a HelmChart of k3s."""

from __future__ import annotations

import re
from typing import Any

import yaml

from lab.cluster.handle import NAMESPACE

HELM_CHART = "helmcharts.helm.cattle.io/metallb -n kube-system"


def block_in(plan: str) -> str:
    """Return the indented lines under the last heading, with their comments."""
    return re.search(r"(?m)(^  .*\n)+\Z", plan)[0]


def rollback_in(plan: str) -> str:
    return re.search(r"(?m)^  # Rollback: (.*)", plan)[1]


def helm_chart() -> str:
    spec = {"repo": "https://charts.example.org/metallb", "chart": "metallb", "targetNamespace": NAMESPACE}
    metadata = {"name": "metallb", "namespace": "kube-system"}
    return yaml.safe_dump({"apiVersion": "helm.cattle.io/v1", "kind": "HelmChart", "metadata": metadata, "spec": spec})


def helm_chart_crd() -> str:
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    spec = {
        "group": "helm.cattle.io",
        "scope": "Namespaced",
        "names": {"kind": "HelmChart", "plural": "helmcharts"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
    }
    crd = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "spec": spec}
    return yaml.safe_dump(crd | {"metadata": {"name": "helmcharts.helm.cattle.io"}})


def controller_runs_jobs(chart: dict[str, Any]) -> bool:
    """Return whether k3s's Helm controller would act on a HelmChart, by its documented annotation."""
    return "helmcharts.helm.cattle.io/unmanaged" not in chart["metadata"].get("annotations", {})
