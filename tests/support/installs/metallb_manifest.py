"""A manifest that stands in for MetalLB's own, with its object names, for the tests of a migration without Helm."""

from __future__ import annotations

from typing import Any

import yaml

from lab.cluster.handle import MANIFESTS, SYSTEM
from tests.support.installs.switching import TOLERATION

RBAC = "rbac.authorization.k8s.io"
READ = ["get", "list", "watch"]
CLUSTER_RULES = [
    {"apiGroups": ["metallb.io"], "resources": ["*"], "verbs": ["*"]},
    {"apiGroups": [""], "resources": ["services", "services/status", "events"], "verbs": ["*"]},
    {"apiGroups": ["", "discovery.k8s.io"], "resources": ["nodes", "namespaces", "endpointslices"], "verbs": READ},
]
LOCAL_RULES = [{"apiGroups": ["", "apps"], "resources": ["pods", "configmaps", "secrets", "deployments"], "verbs": READ}]
SECRETS = {"apiGroups": [""], "resources": ["secrets"], "verbs": ["*"]}


def manifest(image: str) -> str:
    files = [MANIFESTS / "base" / "00-namespace.yaml", *sorted((MANIFESTS / "crds").glob("*.yaml"))]
    documents = [yaml.safe_load(file.read_text()) for file in files]
    for name in ("controller", "speaker"):
        documents.append({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name, "namespace": SYSTEM}})
        documents += _role("ClusterRole", {"name": f"{SYSTEM}:{name}"}, CLUSTER_RULES, [name])
    documents += _role("Role", {"name": "pod-lister", "namespace": SYSTEM}, LOCAL_RULES, ["controller", "speaker"])
    documents += _role("Role", {"name": "controller", "namespace": SYSTEM}, [SECRETS], ["controller"])
    documents += [_controller(image), _speakers(image)]
    return yaml.safe_dump_all(documents)


def _role(kind: str, metadata: dict[str, str], rules: list[Any], accounts: list[str]) -> list[dict[str, Any]]:
    common = {"apiVersion": f"{RBAC}/v1", "metadata": metadata}
    reference = {"apiGroup": RBAC, "kind": kind, "name": metadata["name"]}
    subjects = [{"kind": "ServiceAccount", "name": name, "namespace": SYSTEM} for name in accounts]
    binding = common | {"kind": f"{kind}Binding", "roleRef": reference, "subjects": subjects}
    return [common | {"kind": kind, "rules": rules}, binding]


def _controller(image: str) -> dict[str, Any]:
    variables = [
        {"name": "METALLB_ML_SECRET_NAME", "value": "memberlist"},
        {"name": "METALLB_DEPLOYMENT", "value": "controller"},
    ]
    container = {"env": variables, "readinessProbe": {"httpGet": {"path": "/readyz", "port": 17472}}}
    container["command"] = ["/controller", "--webhook-mode=disabled"]
    return _workload("Deployment", "controller", image, container, {})


def _speakers(image: str) -> dict[str, Any]:
    container = {
        "command": ["/speaker"],
        "env": [
            _from_field("METALLB_NODE_NAME", "spec.nodeName"),
            _from_field("METALLB_ML_BIND_ADDR", "status.podIP"),
            {"name": "METALLB_ML_LABELS", "value": "app=metallb,component=speaker"},
            {"name": "METALLB_ML_SECRET_KEY_PATH", "value": "/etc/ml_secret_key"},
        ],
        "ports": [
            {"name": "monitoring", "containerPort": 7472},
            {"name": "memberlist-tcp", "containerPort": 7946},
            {"name": "memberlist-udp", "containerPort": 7946, "protocol": "UDP"},
        ],
        # It tolerates 30 s, as MetalLB's does. A rollout deletes all old Pods that are not ready at once.
        "readinessProbe": {
            "httpGet": {"path": "/readyz", "port": 17472, "host": "127.0.0.1"},
            "periodSeconds": 1,
            "failureThreshold": 30,
        },
        "volumeMounts": [{"name": "memberlist", "mountPath": "/etc/ml_secret_key"}],
    }
    pod = {"hostNetwork": True, "volumes": [{"name": "memberlist", "secret": {"secretName": "memberlist"}}]}
    pod["tolerations"] = [TOLERATION]
    return _workload("DaemonSet", "speaker", image, container, pod)


def _from_field(name: str, path: str) -> dict[str, Any]:
    return {"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}}


def _workload(kind: str, name: str, image: str, container: dict[str, Any], pod: dict[str, Any]) -> dict[str, Any]:
    labels = {"app": "metallb", "component": name}
    container |= {"name": name, "image": image, "securityContext": {"runAsUser": 0}, "resources": {"requests": {"cpu": "50m"}}}
    container["env"].append(_from_field("METALLB_POD_NAME", "metadata.name"))
    template = {"metadata": {"labels": labels}, "spec": pod | {"serviceAccountName": name, "containers": [container]}}
    return {
        "apiVersion": "apps/v1",
        "kind": kind,
        "metadata": {"name": name, "namespace": SYSTEM, "labels": labels},
        "spec": {"selector": {"matchLabels": labels}, "template": template},
    }
