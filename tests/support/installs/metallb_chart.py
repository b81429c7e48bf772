"""A chart that stands in for MetalLB's, for the tests of a migration with Helm."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Any

from lab.cluster import frr
from lab.cluster.handle import MANIFESTS
from lab.cluster.metallb import FRR_K8S


def stand_in(directory: Path) -> Path:
    chart = shutil.copytree(Path(__file__).with_name("metallb-chart"), directory / "metallb")
    shutil.copytree(MANIFESTS / "crds", chart / "templates" / "crds", ignore=shutil.ignore_patterns("Kustomization"))
    return chart


def frr_k8s_objects(namespace: str, release: str) -> list[dict[str, Any]]:
    """Return frr-k8s with the labels of its chart, but without its webhook and its exporters.

    The FRR image has its controller.
    """
    labels = {
        "app.kubernetes.io/name": "frr-k8s",
        "app.kubernetes.io/instance": release,
        "app.kubernetes.io/component": "frr-k8s",
    }
    metadata = {"name": f"{release}-frr-k8s", "namespace": namespace, "labels": labels}
    controller = {
        "name": "controller",
        "image": frr.IMAGE,
        "command": [f"/{FRR_K8S}", "--node-name=$(NODE_NAME)", f"--namespace={namespace}"],
        "env": [{"name": "NODE_NAME", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}],
        "volumeMounts": [{"name": "host-programs", "mountPath": "/usr", "readOnly": True}],
    }
    pod = {"serviceAccountName": metadata["name"], "hostNetwork": True, "containers": [controller]}
    frr.add_sidecars(pod)
    template = {"metadata": {"labels": labels}, "spec": pod}
    return [
        {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata},
        {
            "apiVersion": "rbac.authorization.k8s.io/v1",
            "kind": "ClusterRoleBinding",
            "metadata": {"name": metadata["name"]},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
            "subjects": [{"kind": "ServiceAccount", "name": metadata["name"], "namespace": namespace}],
        },
        {
            "apiVersion": "apps/v1",
            "kind": "DaemonSet",
            "metadata": metadata,
            "spec": {"selector": {"matchLabels": labels}, "template": template},
        },
    ]
