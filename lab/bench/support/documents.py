"""Kubernetes objects of realistic size. Hashes are random, so that they compress no better than real ones."""

from __future__ import annotations

import json
import secrets
from collections.abc import Mapping, Sequence
from functools import cache
from typing import Any, Final

import yaml

from lab.paths import REPO_ROOT

type Document = dict[str, Any]

MANIFESTS: Final = REPO_ROOT / "manifests"
SPEAKER_LABELS: Final = {"app": "metallb", "component": "speaker"}
_TIME: Final = "2026-01-01T00:00:00Z"


def node(name: str, address: str) -> Document:
    """Return a Node as its kubelet reports it, with 40 images."""
    labels = {"kubernetes.io/hostname": name, **{f"hardware.example.com/feature-{one}": "true" for one in range(14)}}
    annotations = {f"agent.example.com/setting-{one}": secrets.token_hex(20) for one in range(6)}
    amounts = {"cpu": "64", "memory": "263921664Ki", "pods": "110", "ephemeral-storage": "937234648Ki"}
    images = [f"images.example.com/team-{one}/application" for one in range(40)]
    kinds = {"NetworkUnavailable": False, "MemoryPressure": False, "DiskPressure": False, "PIDPressure": False, "Ready": True}
    times = {"lastHeartbeatTime": _TIME, "lastTransitionTime": _TIME}
    status = {
        "addresses": [{"type": "InternalIP", "address": address}, {"type": "Hostname", "address": name}],
        "conditions": [{"type": kind, "status": str(on), "reason": f"Kubelet{kind}", **times} for kind, on in kinds.items()],
        "nodeInfo": {key: secrets.token_hex(16) for key in ("machineID", "systemUUID", "bootID", "kernelVersion")},
        "capacity": amounts,
        "allocatable": amounts,
        "images": [{"names": [f"{one}@sha256:{secrets.token_hex(32)}", f"{one}:v1"], "sizeBytes": 10**8} for one in images],
    }
    return {"metadata": {"name": name, "labels": labels, "annotations": annotations}, "status": status}


@cache
def _speaker_spec() -> Document:
    spec: Document = yaml.safe_load((MANIFESTS / "base/40-speaker.yaml").read_text())["spec"]["template"]["spec"]
    return spec


def speaker_pod(node_name: str) -> Document:
    """Return the Pod that the DaemonSet would create."""
    metadata = {"name": f"speaker-{node_name}", "labels": SPEAKER_LABELS}
    return {"metadata": metadata, "spec": {**_speaker_spec(), "nodeName": node_name}}


def pod(name: str, node_name: str) -> Document:
    """Return an application's Pod."""
    return {"metadata": {"name": name}, "spec": {"nodeName": node_name, "containers": [{"name": "main", "image": "none"}]}}


def running(address: str) -> Document:
    """Return the status of a ready Pod."""
    conditions = [
        {"type": kind, "status": "True", "lastTransitionTime": _TIME}
        for kind in ("Initialized", "Ready", "ContainersReady", "PodScheduled")
    ]
    return {"phase": "Running", "hostIP": address, "podIP": address, "podIPs": [{"ip": address}], "conditions": conditions}


def endpoint(address: str, node_name: str, pod_name: str, uid: str) -> Document:
    """Return a ready endpoint."""
    conditions = {"ready": True, "serving": True, "terminating": False}
    reference = {"kind": "Pod", "name": pod_name, "uid": uid}
    return {"addresses": [address], "nodeName": node_name, "targetRef": reference, "conditions": conditions}


def _labels(name: str) -> Mapping[str, str]:
    return {f"app.kubernetes.io/{key}": name for key in ("name", "instance", "component", "part-of")}


def service(name: str, policy: str) -> Document:
    """Return a LoadBalancer Service with this externalTrafficPolicy, or a ClusterIP Service if it is empty."""
    spec: Document = {"selector": _labels(name), "ports": [{"name": "http", "port": 80}]}
    annotations = {"kubectl.kubernetes.io/last-applied-configuration": json.dumps({"labels": _labels(name), "spec": spec})}
    if policy:
        spec |= {"type": "LoadBalancer", "allocateLoadBalancerNodePorts": False, "externalTrafficPolicy": policy}
        annotations["metallb.io/ip-allocated-from-pool"] = "pool"
    return {"metadata": {"name": name, "labels": _labels(name), "annotations": annotations}, "spec": spec}


def endpoint_slice(name: str, endpoints: Sequence[Document]) -> Document:
    """Return the EndpointSlice of a Service."""
    metadata = {"name": name, "labels": {**_labels(name), "kubernetes.io/service-name": name}}
    return {"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints, "ports": [{"name": "http", "port": 80}]}
