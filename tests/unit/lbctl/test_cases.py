"""`lbctl explain` names the cause and the error code of common problems, from the API server alone."""

from __future__ import annotations

from typing import Any

import pytest

from config.model import EXCLUDE_LABEL
from lbctl.analysis.explain.explanation import explain
from tests.support.lbctl.clusters import (
    a_cluster,
    a_condition,
    a_node,
    a_pod,
    a_pool,
    a_service,
    an_advertisement,
    an_object,
    announced,
    endpoints,
)

READY = (a_pool(), an_advertisement(), endpoints())
OTHER = a_service("other", "192.0.2.10")
WANTS = "metallb.io/loadBalancerIPs"
EXCLUDED = {EXCLUDE_LABEL.replace("/", "__"): ""}
BGP = (a_pool(), an_advertisement("bgp", "BGPAdvertisement"))
RACK_9 = [{"matchLabels": {"rack": "9"}}]


def a_peer(**more: Any) -> dict[str, Any]:
    spec = {"myASN": 64512, "peerASN": 64513, "peerAddress": "192.0.2.1"} | more
    return {"apiVersion": "metallb.io/v1beta2"} | an_object("BGPPeer", "tor", spec=spec)


CASES: dict[str, tuple[str, str, tuple[dict[str, Any], ...]]] = {
    "pending for ever after the installation": ("LB001", "no IPAddressPool", (a_service(address=""),)),
    "pending although a pool exists: it is full": (
        "LB002",
        "free",
        (a_pool("public", "192.0.2.10/32"), an_advertisement(), endpoints(), OTHER, a_service(address="")),
    ),
    "the pool in the annotation is misspelt": (
        "LB003",
        "publik",
        (*READY, a_service(address="", annotations={"metallb.io/address-pool": "publik"})),
    ),
    "the pool is for another namespace": (
        "LB004",
        "public",
        (
            a_pool(serviceAllocation={"namespaces": ["team-a"]}),
            a_service(address="", annotations={"metallb.io/address-pool": "public"}),
        ),
    ),
    "loadBalancerIP is outside of every pool": (
        "LB005",
        "198.51.100.1",
        (*READY, a_service(address="", loadBalancerIP="198.51.100.1")),
    ),
    "two Services want port 80 of one address": (
        "LB006",
        "default/other",
        (*READY, OTHER, a_service(address="", annotations={WANTS: "192.0.2.10"})),
    ),
    "the range covers the nodes": (
        "LB008",
        "192.0.2.101",
        (
            a_pool("public", "192.0.2.0/24"),
            an_advertisement(),
            endpoints(),
            a_service(address="", annotations={WANTS: "192.0.2.101"}),
        ),
    ),
    "an IPv6 address for an IPv4 Service": (
        "LB010",
        "2001:db8::1",
        (a_pool("public", "2001:db8::/120"), a_service(address="", annotations={WANTS: "2001:db8::1"})),
    ),
    "a pool with the range the wrong way round": (
        "LB011",
        "public",
        (a_pool("public", "192.0.2.20-192.0.2.10"), a_service(address="", annotations={"metallb.io/address-pool": "public"})),
    ),
    "it has an address and does not answer: no Pod is ready": (
        "LB012",
        "none of the endpoints",
        (a_pool(), an_advertisement(), endpoints(ready=False), a_service()),
    ),
    "the selector matches no Pod": ("LB012", "none of the endpoints", (a_pool(), an_advertisement(), a_service())),
    "autoAssign is off": ("LB014", "", (a_pool(autoAssign=False), an_advertisement(), a_service(address=""))),
    "two ways of asking contradict each other": (
        "LB015",
        "both set",
        (*READY, a_service(address="", annotations={WANTS: "192.0.2.11"}, loadBalancerIP="192.0.2.12")),
    ),
    "a headless Service of type LoadBalancer": ("LB016", "cluster IP", (*READY, a_service(address="", clusterIPs=["None"]))),
    "another product's class": (
        "LB017",
        "service.k8s.aws/nlb",
        (*READY, a_service(address="", loadBalancerClass="service.k8s.aws/nlb")),
    ),
    "the Service is a NodePort": ("LB018", "NodePort", (*READY, a_service(address="", type="NodePort"))),
    "it has an address and does not answer: no advertisement": (
        "LB030",
        "no L2Advertisement",
        (a_pool(), endpoints(), a_service()),
    ),
    "the advertisement names another pool": (
        "LB030",
        "no L2Advertisement",
        (a_pool(), an_advertisement(ipAddressPools=["private"]), endpoints(), a_service()),
    ),
    "the advertisement's nodeSelectors match nothing": (
        "LB030",
        "nodeSelectors",
        (a_pool(), an_advertisement(nodeSelectors=[{"matchLabels": {"rack": "9"}}]), endpoints(), a_service()),
    ),
    "externalTrafficPolicy Local, and the Pods are where no advertisement is": (
        "LB032",
        "no ready endpoint on n2",
        (
            a_pool(),
            an_advertisement(nodeSelectors=[{"matchLabels": {"edge": ""}}]),
            a_node("n1"),
            a_node("n2", edge=""),
            endpoints("web", "n1"),
            a_service(externalTrafficPolicy="Local"),
        ),
    ),
    "a cluster of one control plane, which its installer excludes": (
        "LB065",
        "n1 has the label",
        (*READY, a_node("n1", **EXCLUDED), a_pod("controller", "n1"), a_pod("speaker", "n1"), a_service()),
    ),
    "Pod security keeps every speaker from starting": (
        "LB033",
        "not a member",
        (*READY, a_pod("controller", "n1"), a_pod("speaker", "n1", ready=False), a_service()),
    ),
    "the controller crashes": (
        "LB050",
        "no controller Pod is ready",
        (*READY, a_pod("controller", "n1", ready=False), a_pod("speaker", "n1"), a_service(address="")),
    ),
    "no controller is installed": ("LB050", "no controller", (*READY, a_pod("speaker", "n1"), a_service(address=""))),
    "the pool was deleted, and the address stayed": (
        "LB040",
        "no IPAddressPool contains",
        (a_pool("new", "198.51.100.0/24"), an_advertisement(), endpoints(), a_service()),
    ),
    "a host name of a cloud is left in the status": (
        "LB040",
        "lb.example.com",
        (*READY, a_service() | {"status": {"loadBalancer": {"ingress": [{"hostname": "lb.example.com"}]}}}),
    ),
    "Services at one address have their Pods on different nodes": (
        "LB039",
        "default/other",
        (
            a_pool(),
            an_advertisement(),
            endpoints("web", "n1"),
            endpoints("other", "n2"),
            a_service(externalTrafficPolicy="Local", annotations={"metallb.io/allow-shared-ip": "k"}),
            a_service("other", externalTrafficPolicy="Local", annotations={"metallb.io/allow-shared-ip": "k"}),
        ),
    ),
    "two nodes answer for the address": ("LB041", "n1 and n2", (*READY, a_service(), announced("n1"), announced("n2"))),
    "the speakers say nothing of an address": ("LB044", "has not reported the announcement", (*READY, a_service())),
    "BGP: there is no BGPPeer": ("LB093", "no valid BGPPeer", (*BGP, endpoints(), a_service())),
    "BGP: the peer is for other nodes": (
        "LB043",
        "nodeSelectors of no BGPPeer",
        (*BGP, a_peer(nodeSelectors=RACK_9), endpoints(), a_service()),
    ),
    "BGP: the advertisement is for other nodes": (
        "LB030",
        "no BGPAdvertisement for pool public includes node",
        (a_pool(), an_advertisement("bgp", "BGPAdvertisement", nodeSelectors=RACK_9), a_peer(), endpoints(), a_service()),
    ),
    "BGP: the advertisement lists another peer, and the control plane is excluded as usual": (
        "LB043",
        "list other peers",
        (
            a_pool(),
            an_advertisement("bgp", "BGPAdvertisement", peers=["spine"]),
            a_peer(),
            a_node("n1", **EXCLUDED),
            a_node("n2"),
            endpoints(),
            a_service(),
        ),
    ),
    "BGP: every node is excluded": (
        "LB065",
        "has the label",
        (*BGP, a_peer(), a_node("n1", **EXCLUDED), endpoints(), a_service()),
    ),
    "BGP: the Pods of a Local Service are where no speaker is": (
        "LB031",
        "no ready endpoint on n1",
        (*BGP, a_peer(), endpoints("web", "n4"), a_service(externalTrafficPolicy="Local")),
    ),
    "BGP: no speaker is ready": (
        "LB033",
        "no speaker",
        (*BGP, a_peer(), endpoints(), a_pod("speaker", "n1", ready=False), a_service()),
    ),
    "BGP: the speakers say nothing": ("LB044", "should advertise it to tor", (*BGP, a_peer(), endpoints(), a_service())),
    "the namespace has used up its addresses": (
        "LB013",
        "at most 1",
        (
            a_service(address="")
            | {"status": {"conditions": [a_condition("NamespaceQuota", "namespace default may have at most 1")]}},
        ),
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_each_case_has_its_cause(case: str) -> None:
    code, words, documents = CASES[case]
    facts = a_cluster(*documents)
    found = explain("default/web", facts)
    assert found is not None
    assert (code in {one.code for one in found.findings}, found.findings) == (True, found.findings)
    assert words in found.sentence
    assert not found.routers
