"""Builds the static Pod. There is no DaemonSet: after a power cut, the kubelets would need the IP to start it."""

from __future__ import annotations

from typing import Any

from api_ip.settings import PROGRAM, Settings
from config.api_ip import NAME, NAME_LABEL, NAMESPACE


def static_pod(settings: Settings) -> dict[str, Any]:
    """Return the Pod, which is the same on every node. It has no limits, because a throttled holder would lose the IP."""
    address = str(settings.health_address)
    loopback_by_wildcard = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104 - nothing is bound here
    host = loopback_by_wildcard.get(address, address)
    files = {f"credentials-{number}": path for number, path in enumerate(settings.files)}

    def probe(path: str, failures: int) -> dict[str, Any]:
        request = {"host": host, "port": settings.health_port, "path": path}
        return {"httpGet": request, "timeoutSeconds": 10, "failureThreshold": failures}

    container = {
        "name": PROGRAM,
        "image": settings.image,
        "imagePullPolicy": "IfNotPresent",
        "args": [PROGRAM, str(settings.ip), *settings.pod_flags],
        "ports": [{"name": "health", "containerPort": settings.health_port}],
        "resources": {"requests": {"cpu": "100m", "memory": "32Mi"}},
        "livenessProbe": probe("/healthz", 8),
        "readinessProbe": probe("/readyz", 3),
        "securityContext": {
            "runAsUser": 0,
            "allowPrivilegeEscalation": False,
            "readOnlyRootFilesystem": True,
            "capabilities": {"drop": ["ALL"], "add": ["NET_ADMIN", "NET_RAW"]},
            "seccompProfile": {"type": "RuntimeDefault"},
        },
        "volumeMounts": [{"name": name, "mountPath": path, "readOnly": True} for name, path in files.items()],
    }
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": f"{NAME}v{settings.ip.version}", "namespace": NAMESPACE, "labels": {NAME_LABEL: NAME}},
        "spec": {
            "hostNetwork": True,
            "priorityClassName": "system-node-critical",
            "priority": 2000001000,  # The kubelet does not resolve the class of a static Pod.
            "containers": [container],
            "volumes": [{"name": name, "hostPath": {"path": path, "type": "File"}} for name, path in files.items()],
        },
    }
