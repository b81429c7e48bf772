"""Builds a cluster as lbctl sees it: a_cluster(a_service(), a_pool()) has three nodes with speakers and a controller."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from lbctl.facts.api import facts_of, kinds
from lbctl.facts.model import Facts, ReadFailure, Status
from tests.support.builders import NAMESPACE as HOME
from tests.support.lbctl.statuses import DOWN, bgp, controller, speaker

ADDRESS = "192.0.2.10"
CLAIM = {"type": "lb.metallb-py.io/Announced", "status": "True", "reason": "Announced", "message": "announced by layer 2"}


def an_object(kind: str, name: str, namespace: str = HOME, **members: Any) -> dict[str, Any]:
    metadata = {"name": name, "namespace": namespace, "creationTimestamp": "2026-01-01T00:00:00Z", "uid": f"{kind}-{name}"}
    return {"kind": kind, "metadata": metadata | members.pop("metadata", {}), **members}


def a_service(
    name: str = "web", address: str = ADDRESS, *, annotations: dict[str, str] | None = None, **spec: Any
) -> dict[str, Any]:
    whole = {"type": "LoadBalancer", "clusterIPs": ["10.96.0.1"], "ipFamilies": ["IPv4"], "ports": [{"port": 80}]} | spec
    status = {"loadBalancer": {"ingress": [{"ip": address}]}} if address else {}
    return an_object("Service", name, "default", metadata={"annotations": annotations or {}}, spec=whole, status=status)


def endpoints(service: str = "web", *nodes: str, ready: bool = True) -> dict[str, Any]:
    labels = {"kubernetes.io/service-name": service}
    some = [{"addresses": ["198.18.0.1"], "nodeName": node, "conditions": {"ready": ready}} for node in nodes or ("n1", "n2")]
    ports = [{"name": "", "port": 8080, "protocol": "TCP"}]
    return an_object("EndpointSlice", f"{service}-1", "default", metadata={"labels": labels}, endpoints=some, ports=ports)


def a_pool(name: str = "public", *addresses: str, **spec: Any) -> dict[str, Any]:
    api = {"apiVersion": "metallb.io/v1beta1"}
    return api | an_object("IPAddressPool", name, spec={"addresses": list(addresses or ("192.0.2.10-192.0.2.20",)), **spec})


def an_advertisement(name: str = "l2", kind: str = "L2Advertisement", **spec: Any) -> dict[str, Any]:
    return {"apiVersion": "metallb.io/v1beta1"} | an_object(kind, name, spec=spec)


def a_node(name: str, **labels: str) -> dict[str, Any]:
    own = {"addresses": [{"type": "InternalIP", "address": f"192.0.2.{100 + int(name[1:])}"}]}
    return an_object(
        "Node", name, "", metadata={"labels": {key.replace("__", "/"): one for key, one in labels.items()}}, status=own
    )


def a_pod(component: str, node: str, *, ready: bool = True, arguments: tuple[str, ...] = ()) -> dict[str, Any]:
    ports = [{"name": "metricshttps", "containerPort": 9120}]
    spec = {"nodeName": node, "containers": [{"name": component, "image": "any", "args": list(arguments), "ports": ports}]}
    status = {"phase": "Running", "conditions": [{"type": "Ready", "status": str(ready)}]}
    return an_object("Pod", f"{component}-{node}", metadata={"labels": {"component": component}}, spec=spec, status=status)


def announced(node: str, service: str = "web", *peers: str) -> dict[str, Any]:
    kind, where = ("ServiceBGPStatus", {"peers": list(peers)}) if peers else ("ServiceL2Status", {})
    about = {"node": node, "serviceName": service, "serviceNamespace": "default"}
    return an_object(kind, f"{node}-{service}", status=about | where)


def assigned(node: str, second: int = 0, service: str = "web") -> dict[str, Any]:
    """A nodeAssigned Event, `second` seconds into 2026."""
    return an_object(
        "Event",
        f"{service}.{second}",
        "default",
        involvedObject={"kind": "Service", "namespace": "default", "name": service},
        lastTimestamp=f"2026-01-01T00:00:{second:02}Z",
        reason="nodeAssigned",
        message=f'announcing from node "{node}" with protocol "layer2"',
        source={"component": "metallb-speaker"},
    )


def took_over(node: str, after_s: float, address: str = ADDRESS, outage_s: float = 0.7) -> dict[str, Any]:
    """The /status of a speaker that recorded a failover `after_s` seconds into 2026."""
    known = {"address": address, "announced_at": 1767225600 + after_s, "outage_s": outage_s}
    return {"component": "speaker", "node": node, "takeovers": [known]}


def a_condition(reason: str, message: str, status: str = "False") -> dict[str, Any]:
    return {"type": "lb.metallb-py.io/AddressAssigned", "status": status, "reason": reason, "message": message}


def a_cluster(*documents: dict[str, Any], unread: str = "", statuses: tuple[Status, ...] = ()) -> Facts:
    """Three nodes, their speakers and a controller, unless documents of these kinds are given.

    `unread` are kinds that may not be read.
    """
    given = {one["kind"] for one in documents}
    usual = [a_node(f"n{number}") for number in (1, 2, 3)] if "Node" not in given else []
    if "Pod" not in given:
        usual += [a_pod("controller", "n1"), *(a_pod("speaker", f"n{number}") for number in (1, 2, 3))]
    found: dict[str, tuple[Any, ...] | None] = {}
    for kind, (resource, _) in kinds(HOME).items():
        some = (one for one in (*documents, *usual) if one["kind"] == kind)
        found[kind] = None if kind in unread.split() else tuple(resource.from_mapping(one) for one in some)
    read_failures = [ReadFailure(f"{kind} objects", "you may not list them", source=kind) for kind in unread.split()]
    return facts_of(found, HOME, read_failures).with_statuses(statuses, ())


def of_daemons(statuses: Iterable[Status], **facts: Any) -> Facts:
    """What lbctl knows if it has read only these /status documents."""
    return Facts(**facts).with_statuses(statuses, ())


def with_only(facts: Facts, statuses: Iterable[Status]) -> Facts:
    """The same cluster with other /status documents."""
    return replace(facts, statuses=(), status_documents=()).with_statuses(statuses, ())


def everywhere(text: str) -> Facts:
    """A cluster with this text in every field that others control."""
    service = a_service(annotations={"metallb.io/ip-allocated-from-pool": text, "metallb.io/address-pool": text})
    service["status"]["conditions"] = [a_condition(text, text)]
    event = an_object(
        "Event", "e", involvedObject={"kind": text, "namespace": text, "name": text}, message=text, reason=text,
        source={"component": "metallb-speaker"}, lastTimestamp=text,
    )  # fmt: skip
    peer = an_object("BGPPeer", text, spec={"peerAddress": text, "peerPort": text, "peerASN": text})
    state = an_object("ConfigurationState", "controller", status={"result": "Invalid", "errorSummary": text})
    said = controller(detail=text, warnings={text: text}, pool=text), speaker("n1", detail=text, reason=text)
    session = DOWN | {"cause": text, "address": text}
    pod = a_pod("speaker", "n2", arguments=(text, f"--lb-class{text}"))
    documents = [
        service, event, peer, state, pod, a_pool("public", text), an_advertisement(text), endpoints(), announced(text),
        a_node("n1") | {"metadata": {"name": text, "labels": {text: text}}},
    ]  # fmt: skip
    return a_cluster(*documents, statuses=(*said, bgp("n3", session, text)))
