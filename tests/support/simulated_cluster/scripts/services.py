"""Services and EndpointSlices that a script writes by hand, in place of the controller and of Kubernetes' own controllers.

So a Service can have any IP and any endpoints. They are in a namespace of their own, which the cluster's models ignore.
kube-proxy therefore has no rules for them, and their port is UDP, so that no forwarding check expects any.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from config.model import IPAddress
from tests.support.simulated_cluster.cluster import Cluster
from tests.support.simulated_cluster.plan import Document

NAMESPACE: Final = "by-hand"
SERVICES: Final = f"/api/v1/namespaces/{NAMESPACE}/services"
SLICES: Final = f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices"
PORT: Final = 80
TERMINATING: Final = {"ready": False, "serving": True, "terminating": True}


class Services:
    def __init__(self, cluster: Cluster) -> None:
        self._api = cluster.api
        self._slices: dict[str, list[str]] = {}
        """The names of each Service's slices."""
        cluster.controller.kill()
        self._api.create("/api/v1/namespaces", {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}})

    def write(
        self,
        name: str,
        ips: Sequence[IPAddress],
        *,
        ready: Sequence[str],
        terminating: Sequence[str] = (),
        without_port: Sequence[str] = (),
        local: bool = True,
        annotations: Mapping[str, str | None] | None = None,
        conditions: Sequence[Document] = (),
    ) -> None:
        """Create or change a Service. `ready`, `terminating` and `without_port` name the node of each such Pod."""
        port = {"name": "main", "protocol": "UDP", "port": PORT}
        slices = []
        for ip in ips:
            slices.append(_slice(name, ip.version, "ready", ready, {}, [port]))
            slices.append(_slice(name, ip.version, "terminating", terminating, TERMINATING, [port]))
            slices.append(_slice(name, ip.version, "without-port", without_port, {}, []))
        self._write_slices(name, [document for document in slices if document["endpoints"]])
        spec = {
            "type": "LoadBalancer",
            "externalTrafficPolicy": "Local" if local else "Cluster",
            "healthCheckNodePort": 30000 if local else None,
            "ipFamilies": [f"IPv{ip.version}" for ip in ips],
            "ports": [port],
        }
        metadata = {"name": name, "annotations": annotations or {}}
        self._api.apply(SERVICES, {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec})
        ingress = [{"ip": str(ip)} for ip in ips]
        self._api.patch(
            f"{SERVICES}/{name}/status", {"status": {"loadBalancer": {"ingress": ingress}, "conditions": conditions}}
        )

    def delete(self, name: str) -> None:
        self._api.delete(f"{SERVICES}/{name}")
        self._write_slices(name, [])

    def _write_slices(self, service: str, documents: list[Document]) -> None:
        for document in documents:
            self._api.apply(SLICES, document)
        names = [document["metadata"]["name"] for document in documents]
        for name in self._slices.get(service, ()):
            if name not in names:
                self._api.delete(f"{SLICES}/{name}")
        self._slices[service] = names


def _slice(
    service: str, version: int, state: str, nodes: Sequence[str], conditions: Document, ports: list[Document]
) -> Document:
    prefix = "198.19.0." if version == 4 else "2001:db8:199::"
    endpoints = []
    for number, node in enumerate(nodes, 1):
        endpoints.append({"addresses": [f"{prefix}{number}"], "nodeName": node, "conditions": conditions})
    return {
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {"name": f"{service}-ipv{version}-{state}", "labels": {"kubernetes.io/service-name": service}},
        "addressType": f"IPv{version}",
        "ports": ports,
        "endpoints": endpoints,
    }
