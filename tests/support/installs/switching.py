"""What the tests of a switch share: the parts of a plan that a user pastes, and a HelmChart of k3s."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml

from lab.cluster.handle import SYSTEM

HELM_CHART = "helmcharts.helm.cattle.io/metallb -n kube-system"
CONTROL_PLANE = "node-role.kubernetes.io/control-plane"
TOLERATION = {"key": CONTROL_PLANE, "operator": "Exists", "effect": "NoSchedule"}
PROMPTS = {"bash": ["bash", "--norc", "-i"], "zsh": ["zsh", "-f", "-i", "+Z"]}


def block_in(plan: str) -> str:
    """Return the indented lines at the end."""
    return re.search(r"(?m)(^  .*\n)+\Z", plan)[0]


def rollback_in(plan: str) -> str:
    return re.search(r"(?m)^To roll back:\n((  .*\n)+)", plan)[1]


def paste(lines: str, shell: str, folder: Path, environment: Mapping[str, str], *, succeeds: bool = True) -> str:
    """Type lines at a shell's prompt, where quotes, comments and ! differ from a script. Return what they print."""
    done = subprocess.run(
        PROMPTS[shell],
        cwd=folder,
        env=environment,
        input=lines,
        capture_output=True,
        text=True,
        check=False,
        start_new_session=True,
    )
    assert (done.returncode == 0) == succeeds, done.stdout + done.stderr
    return done.stdout


def helm_chart() -> str:
    spec = {"repo": "https://charts.example.org/metallb", "chart": "metallb", "targetNamespace": SYSTEM}
    metadata = {"name": "metallb", "namespace": "kube-system", "finalizers": ["wrangler.cattle.io/on-helm-chart-remove"]}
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
