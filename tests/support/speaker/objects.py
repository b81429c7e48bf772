"""Builds Kubernetes objects as a speaker reads them."""

from __future__ import annotations

from typing import Any

import msgspec

from config.rules import ASK_FIRST
from metallb_py.kube import objects
from metallb_py.kube.resources import IP_ADDRESS_POOLS, L2_ADVERTISEMENTS


def view(kind: type[Any], **document: Any) -> Any:
    return msgspec.convert(document, kind)


def service(name: str = "web", *ips: str, **changes: Any) -> objects.Service:
    spec = {"type": "LoadBalancer"} | changes.pop("spec", {})
    status = {"loadBalancer": {"ingress": [{"ip": ip} for ip in ips]}}
    meta = {"name": name, "namespace": "default"} | changes.pop("metadata", {})
    made: objects.Service = view(objects.Service, metadata=meta, spec=spec, status=changes.pop("status", status))
    return made


def endpoints(
    *nodes_: str | None, name: str = "web-1", of: str | None = "web", conditions: dict[str, bool] | None = None
) -> objects.EndpointSlice:
    labels = {"kubernetes.io/service-name": of} if of else {}
    made: objects.EndpointSlice = view(
        objects.EndpointSlice,
        metadata={"name": name, "namespace": "default", "labels": labels},
        endpoints=[{"addresses": ["10.0.0.1"], "nodeName": node, "conditions": conditions or {}} for node in nodes_],
    )
    return made


def node(name: str, labels: dict[str, str] | None = None, **conditions: str) -> objects.Node:
    made: objects.Node = view(
        objects.Node,
        metadata={"name": name, "labels": labels or {}},
        status={"conditions": [{"type": key, "status": value} for key, value in conditions.items()]},
    )
    return made


def pool(name: str, addresses: str, generation: int = 1, *, conflict_detection: bool = False) -> objects.RawObject:
    """Return a pool. Without conflict detection, its new IPs are announced in the step that decides about them."""
    annotations = {} if conflict_detection else {ASK_FIRST: "false"}
    return IP_ADDRESS_POOLS.from_mapping(
        {
            "apiVersion": "metallb.io/v1beta1",
            "kind": "IPAddressPool",
            "metadata": {"name": name, "namespace": "metallb-system", "generation": generation, "annotations": annotations},
            "spec": {"addresses": [addresses]},
        }
    )


def advertisement(name: str, *pools: str, **spec: Any) -> objects.RawObject:
    return L2_ADVERTISEMENTS.from_mapping(
        {
            "apiVersion": "metallb.io/v1beta1",
            "kind": "L2Advertisement",
            "metadata": {"name": name, "namespace": "metallb-system", "generation": 1},
            "spec": {"ipAddressPools": list(pools), **spec},
        }
    )


class Unreadable(dict[str, str]):
    """Labels or annotations that raise when they are read."""

    def get(self, *_: object) -> Any:
        raise RuntimeError("cursed")

    __contains__ = __iter__ = __getitem__ = get
