"""What all users of the harness put into a lab: metallb-py, and Services."""

from __future__ import annotations

import hashlib
import json
import os
import tempfile
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from lab.cluster import launch
from lab.cluster.handle import Cluster
from lab.paths import REPO_ROOT, Paths
from lab.supervision import lifecycle

BASIC: Final = ("without-fast-failover", "without-traffic-steering")
"""The components that turn the manifests into the basic install."""


@contextmanager
def new_lab(paths: Paths, nodes: int = 3) -> Iterator[None]:
    """Run a lab whose Pods are processes within the context. Only its logs stay."""
    launch.up(paths, nodes=nodes)
    try:
        yield
    finally:
        lifecycle.down(paths)


def apply_manifests(lab: Cluster, *components: str, manifests: Path = REPO_ROOT / "manifests", tag: str = "") -> None:
    """Apply the manifests with some of their components, and optionally another image tag. The rollout is not awaited."""
    with tempfile.TemporaryDirectory() as folder:
        base = os.path.relpath(manifests, folder)
        overlay = {
            "resources": [base],
            "components": [f"{base}/components/{name}" for name in components],
            "images": [{"name": "localhost/metallb-py", "newTag": tag}] if tag else [],
        }
        Path(folder, "kustomization.yaml").write_text(json.dumps(overlay), encoding="utf-8")
        lab.user.run("apply", "--kustomize", folder)


def usual_owner(ip: str, nodes: Collection[str]) -> str:
    """Return the winner of the layer 2 election among healthy nodes, which is the same in MetalLB."""
    return min(nodes, key=lambda node: hashlib.sha256(f"{node}#{ip}".encode()).digest())


def load_balancer(name: str, app: str, annotations: Mapping[str, str], **spec: object) -> dict[str, Any]:
    """Return a LoadBalancer Service for port 80 of the Pods with an `app` label; `spec` overrides fields."""
    defaults = {"type": "LoadBalancer", "selector": {"app": app}, "ports": [{"name": "http", "port": 80, "targetPort": 80}]}
    metadata = {"name": name, "annotations": dict(annotations)}
    return {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": defaults | spec}
