"""The Kubernetes objects that run lab.harness.server."""

from __future__ import annotations

import uuid
from pathlib import Path
from typing import Any, Final

from lab.harness import server

HOSTNAME: Final = "kubernetes.io/hostname"
GRACE_PERIOD_S: Final = 20


def container(
    name: str, *, answer: str = "{NODE} {ip}", pre_stop_s: float | None = None, port: int = server.PORT
) -> dict[str, Any]:
    """Return a container with the server. The docstring of server.py explains the arguments."""
    program = Path(server.__file__).read_text(encoding="utf-8")
    command = ["python3", "-IS", "-c", program, str(port), answer]
    if pre_stop_s is not None:
        command.append(str(pre_stop_s))
    return {
        "name": name,
        "image": "metallb-py",
        "command": command,
        "env": [{"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}],
        "readinessProbe": {"tcpSocket": {"port": port}, "timeoutSeconds": 10},
    }


def workload(
    kind: str, runs: dict[str, Any], *, preferred_node: str = "", grace_period_s: int = GRACE_PERIOD_S
) -> dict[str, Any]:
    """Return a DaemonSet or a one-Pod Deployment for the container `runs`, with its name. Applying it starts an update."""
    labels = {"app": runs["name"]}
    template = new_revision(preferred_node)
    template["metadata"]["labels"] = labels
    template["spec"] |= {"containers": [runs], "terminationGracePeriodSeconds": grace_period_s}
    spec = {"selector": {"matchLabels": labels}, "template": template}
    return {"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": runs["name"]}, "spec": spec}


def new_revision(preferred_node: str = "") -> dict[str, Any]:
    """Return the changes to a Pod template that start a rolling update."""
    spec = {}
    if preferred_node:
        on_node = {"key": HOSTNAME, "operator": "In", "values": [preferred_node]}
        preference = {"weight": 100, "preference": {"matchExpressions": [on_node]}}
        spec["affinity"] = {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [preference]}}
    return {"metadata": {"annotations": {"revision": str(uuid.uuid4())}}, "spec": spec}
