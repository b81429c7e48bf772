"""A speaker decides the same from a reduced object as from the whole one, and caches nothing else."""

from __future__ import annotations

import msgspec

from metallb_py.kube import resources
from speaker.inputs import cache_transform
from speaker.inputs.observe import node_of, service_of
from speaker.inputs.stores import node_fingerprint, service_fingerprint, service_of_status
from speaker.reporting.status import status_fingerprint

OURS = {
    "metallb.io/allow-shared-ip": "key",
    "metallb.universe.tf/ip-allocated-from-pool": "gold",
    "lb.metallb-py.io/bgp-communities": "65000:1",
    "lb.metallb-py.io/handover": "gives default/new",
}
LONG = "x" * 10_000


def metadata(name, **more):
    return {
        "name": name,
        "namespace": "default",
        "uid": f"uid-of-{name}",
        "resourceVersion": "7",
        "creationTimestamp": "2026-01-01T00:00:00Z",
        "labels": {"app": "web"},
        "annotations": {"kubectl.kubernetes.io/last-applied-configuration": LONG},
        "ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u"}],
        "managedFields": [{"manager": LONG}],
    } | more


SERVICE = {
    "metadata": metadata("web", annotations={"kubectl.kubernetes.io/last-applied-configuration": LONG} | OURS),
    "spec": {
        "type": "LoadBalancer",
        "externalTrafficPolicy": "Local",
        "clusterIP": "10.96.0.1",
        "selector": {"app": "web", "other": LONG},
        "ports": [{"name": "http", "port": 80, "nodePort": 30080, "protocol": "TCP"}, {"port": 53, "protocol": "UDP"}],
    },
    "status": {
        "loadBalancer": {"ingress": [{"ip": "192.0.2.1"}, {"ip": "2001:db8::1"}]},
        "conditions": [{"type": "x", "message": LONG}],
    },
}
SLICE = {
    "metadata": metadata("web-x", labels={"kubernetes.io/service-name": "web", "other": LONG}),
    "addressType": "IPv4",
    "ports": [{"name": "http", "port": 8080}],
    "endpoints": [
        {"addresses": ["10.1.0.1"], "nodeName": "a", "conditions": {"ready": True}},
        {"addresses": ["10.1.0.2"], "nodeName": "a", "conditions": {"ready": True}},
        {"addresses": ["10.1.0.3"], "nodeName": "b", "conditions": {"ready": False, "serving": True, "terminating": True}},
        {"addresses": ["10.1.0.4"]},
    ],
}
NODE = {
    "metadata": metadata("a"),
    "status": {
        "addresses": [{"type": "InternalIP", "address": "192.0.2.9"}],
        "conditions": [{"type": "NetworkUnavailable", "status": "True"}, {"type": "Ready", "message": LONG}],
    },
}
STATUS = {
    "apiVersion": "metallb.io/v1beta1",
    "kind": "ServiceL2Status",
    "metadata": metadata("l2-x", labels={"metallb.io/service-name": "web", "metallb.io/service-namespace": "default"}),
    "spec": {},
    "status": {"node": "a", "serviceName": "web", "serviceNamespace": "default", "interfaces": [{"name": "eth0"}]},
}


def both(whole, ours, document):
    """The whole object and the reduced one."""
    data = msgspec.json.encode(document)
    one, other = whole.decode(data), ours.decode(data)
    assert (one.key, one.uid, one.version) == (other.key, other.uid, other.version)
    assert LONG.encode() not in msgspec.json.encode(other)
    return one, other


def test_a_service_and_its_endpoints_lead_to_the_same_decisions():
    service, our_service = both(resources.SERVICES, cache_transform.SERVICES, SERVICE)
    slice_, our_slice = both(resources.ENDPOINT_SLICES, cache_transform.ENDPOINT_SLICES, SLICE)
    for counting in (False, True):
        seen = service_of(our_service, [our_slice], "", count_endpoints=counting)
        assert seen == service_of(service, [slice_], "", count_endpoints=counting)
        assert seen.communities
        assert seen.transfer
        assert seen.allocated_from == "gold"
    assert service_fingerprint(our_service) != service_fingerprint(cache_transform.SERVICES.decode(b"{}"))
    assert (our_slice.service_name, our_slice.address_type, our_slice.ports) == ("web", slice_.address_type, slice_.ports)
    assert [(one.port, one.protocol) for one in our_service.spec.ports] == [(80, "TCP"), (53, "UDP")]


def test_equivalent_endpoints_are_stored_once():
    _, ours = both(resources.ENDPOINT_SLICES, cache_transform.ENDPOINT_SLICES, SLICE)
    assert ours.endpoints[0] is ours.endpoints[1]


def test_trimmed_node_is_equivalent():
    node, ours = both(resources.NODES, cache_transform.NODES, NODE)
    assert node_of(ours) == node_of(node)
    assert node_of(ours).network_unavailable
    assert node_fingerprint(ours) == node_fingerprint(node)


def test_trimmed_status_is_equivalent():
    status, ours = both(resources.SERVICE_L2_STATUSES, cache_transform.SERVICE_L2_STATUSES, STATUS)
    assert status_fingerprint(ours) == status_fingerprint(status)
    assert service_of_status(ours) == "default/web"
    assert (ours.metadata.name, ours.document["status"]) == ("l2-x", STATUS["status"])


def test_missing_fields_stay_missing():
    for ours in (
        cache_transform.SERVICES,
        cache_transform.ENDPOINT_SLICES,
        cache_transform.NODES,
        cache_transform.NAMESPACES,
        cache_transform.SERVICE_L2_STATUSES,
    ):
        assert ours.decode(b'{"metadata":{"name":"x"}}').key == "x"
