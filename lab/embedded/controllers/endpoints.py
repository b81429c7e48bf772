"""The EndpointSlice controller: computes a Service's slices from its Pods. Pure and deterministic."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping
from typing import Any, Final

import msgspec

from kube.objects import SERVICE_NAME_LABEL, EndpointSlice, Service, ServicePort
from lab.embedded.controllers.workloads import is_ready, is_terminating, owner_reference
from lab.pods.kinds import Pod

MANAGED_BY_LABEL: Final = "endpointslice.kubernetes.io/managed-by"
MANAGED_BY: Final = "endpointslice-controller.k8s.io"


def slices_of(service: Service, pods: Iterable[Pod]) -> list[dict[str, Any]]:
    """Return the EndpointSlices of a Service: for each family, one per set of port numbers that its Pods resolve to."""
    selector = service.spec.selector
    if not selector or service.spec.type == "ExternalName":
        return []
    all_pods = sorted(pods, key=lambda pod: pod.key)
    return [body for family in service.spec.ip_families or ("IPv4",) for body in _slices_of_family(service, all_pods, family)]


def _slices_of_family(service: Service, pods: Iterable[Pod], family: str) -> list[dict[str, Any]]:
    selector = service.spec.selector or {}
    groups: dict[tuple[tuple[str, str, int], ...], list[dict[str, Any]]] = {}
    for pod in pods:
        address = _address(pod, family)
        if pod.metadata.namespace != service.metadata.namespace or not address or pod.status.phase != "Running":
            continue
        if not all((pod.metadata.labels or {}).get(key) == value for key, value in selector.items()):
            continue
        resolved = ((port, _target_port(port, pod)) for port in service.spec.ports or ())
        ports = tuple((port.name, port.protocol, number) for port, number in resolved if number is not None)
        groups.setdefault(ports, []).append(_endpoint(pod, address, publish=service.spec.publish_not_ready_addresses))
    if not groups:
        groups[()] = []
    base = hashlib.sha256(f"{service.metadata.uid}{'' if family == 'IPv4' else family}".encode()).hexdigest()[:5]
    return [
        {
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {
                "name": f"{service.metadata.name}-{base}{index or ''}",
                "namespace": service.metadata.namespace,
                "labels": {SERVICE_NAME_LABEL: service.metadata.name, MANAGED_BY_LABEL: MANAGED_BY},
                "ownerReferences": [owner_reference(service, "v1", "Service")],
            },
            "addressType": family,
            "endpoints": endpoints,
            "ports": [{"name": name, "protocol": protocol, "port": number} for name, protocol, number in ports],
        }
        for index, (ports, endpoints) in enumerate(sorted(groups.items()))
    ]


def _target_port(port: ServicePort, pod: Pod) -> int | None:
    """Return the port number of a target port on one Pod; None when the Pod has no port of that name."""
    if isinstance(port.target_port, int):
        return port.target_port or port.port
    for container in pod.spec.containers:
        for each in container.ports or ():
            if each.name == port.target_port and each.protocol == port.protocol:
                return each.container_port
    return None


def _address(pod: Pod, family: str) -> str:
    """Return a Pod's address of a family, or nothing."""
    known = (pod.status.pod_ip, *(each.ip for each in pod.status.pod_ips or ()))
    return next((ip for ip in known if ip and (":" in ip) == (family == "IPv6")), "")


def _endpoint(pod: Pod, address: str, *, publish: bool) -> dict[str, Any]:
    ready = is_ready(pod)
    return {
        "addresses": [address],
        "conditions": {
            "ready": publish or (ready and not is_terminating(pod)),
            "serving": ready,
            "terminating": is_terminating(pod),
        },
        "nodeName": pod.spec.node_name,
        "targetRef": {"kind": "Pod", "namespace": pod.metadata.namespace, "name": pod.metadata.name, "uid": pod.metadata.uid},
    }


def same_endpoints(slice_: EndpointSlice, body: Mapping[str, Any]) -> bool:
    """Return whether a slice already has the content of `body`."""
    wanted = msgspec.convert(body, EndpointSlice)
    return (slice_.endpoints or (), slice_.ports or ()) == (wanted.endpoints or (), wanted.ports or ())
