"""A healthy cluster, and one cluster for each fault that `lbctl doctor` finds."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from config.model import EXCLUDE_LABEL
from lbctl.facts.environment import parse_pod
from lbctl.facts.model import Environment, Facts, Status
from metallb_py.kube.resources import PODS
from tests.support.lbctl.clusters import (
    HOME,
    a_cluster,
    a_node,
    a_pod,
    a_pool,
    a_service,
    an_advertisement,
    an_object,
    announced,
    endpoints,
)
from tests.support.lbctl.statuses import DOWN, UP, bgp, controller, speaker

EXCLUDED = {EXCLUDE_LABEL.replace("/", "__"): ""}


def view(*states: str) -> dict[str, Any]:
    """A speaker's memberlist view of n1, n2 and n3."""
    return {"gossip": {"members": [{"name": f"n{number}", "state": state} for number, state in enumerate(states, 1)]}}


def a_foreign_pod(image: str, *ports: int, **settings: str) -> dict[str, Any]:
    env = [{"name": name, "value": value} for name, value in settings.items()]
    container = {"name": "c", "image": image, "env": env, "ports": [{"containerPort": port} for port in ports]}
    return an_object(
        "Stranger", "stranger", "kube-system", spec={"hostNetwork": True, "nodeName": "n1", "containers": [container]}
    )


def cluster_with(
    *documents: dict[str, Any], proxy: dict[str, Any] | None = None, old: bool = False, statuses: tuple[Status, ...] = ()
) -> Facts:
    """A healthy cluster, with the given objects added or replaced."""
    given = {(one["kind"], one["metadata"]["name"]) for one in documents}
    usual = (
        a_pool(),
        an_advertisement(),
        endpoints(),
        a_service(),
        announced("n1"),
        an_object("ConfigurationState", "controller", status={"result": "Valid"}),
    )
    documents += tuple(one for one in usual if (one["kind"], one["metadata"]["name"]) not in given)
    foreign_pods = tuple(parse_pod(PODS.raw().from_mapping(one)) for one in documents if one["kind"] == "Stranger")
    healthy = tuple(
        speaker(f"n{number}", announcing=number == 1, winner="n1", addresses=["192.0.2.10"]) | view(*["alive"] * 3)
        for number in (1, 2, 3)
    )
    facts = a_cluster(*documents, statuses=(*(statuses or healthy), controller(addresses=["192.0.2.10"])))
    return replace(facts, environment=Environment(foreign_pods, proxy or {}, old))


FAULTS: dict[str, tuple[str, Facts]] = {
    "IPVS without strictARP": (
        "LB060",
        cluster_with(
            proxy={"mode": "ipvs", "ipvs": {"strictARP": False}}, statuses=(speaker("n2") | {"strict_arp_off": True},)
        ),
    ),
    "port 7946 is taken": ("LB061", cluster_with(a_foreign_pod("docker/swarm", 7946), a_pod("controller", "n1"))),
    "Calico speaks BGP too": (
        "LB061",
        cluster_with(
            a_foreign_pod("docker.io/calico/node:v3"), an_object("BGPPeer", "router", spec={}), statuses=(bgp("n1", DOWN),)
        ),
    ),
    "k3s brought its own load balancer": ("LB062", cluster_with(a_foreign_pod("rancher/klipper-lb:v0.4"))),
    "MetalLB runs in another namespace": ("LB062", cluster_with(a_foreign_pod("quay.io/metallb/controller:v0.14"))),
    "the pool has cluster IPs": ("LB063", cluster_with(a_pool("more", "10.96.0.0/24"))),
    "the old ConfigMap is still there": ("LB064", replace(cluster_with(old=True), configuration={"IPAddressPool": ()})),
    "every node is excluded": ("LB065", cluster_with(*(a_node(name, **EXCLUDED) for name in ("n1", "n2", "n3")))),
    "the controller crashes": (
        "LB050",
        cluster_with(a_pod("controller", "n1", ready=False), *(a_pod("speaker", f"n{one}") for one in (1, 2, 3))),
    ),
    "Pod security refuses the speakers": (
        "LB056",
        cluster_with(
            a_pod("controller", "n1"),
            an_object(
                "Event",
                "e",
                involvedObject={"kind": "DaemonSet", "namespace": HOME, "name": "speaker"},
                reason="FailedCreate",
                message="violates PodSecurity",
            ),
        ),
    ),
    "port 7946 is closed to n3": (
        "LB055",
        cluster_with(statuses=(speaker("n1") | view("alive", "alive", "dead"), speaker("n3") | view("dead", "dead", "alive"))),
    ),
    "a speaker has another gossip key": (
        "LB053",
        cluster_with(statuses=(speaker("n1") | {"gossip": {"other_key": {"n2": "n2 has another key"}}},)),
    ),
    "the API server fell silent": ("LB052", cluster_with(statuses=(speaker("n1") | {"stale_views": {"Service": 400}},))),
    "a BGP session is down": ("LB042", cluster_with(statuses=(bgp("n1", DOWN),))),
    "a peer cannot have a session": (
        "LB043",
        cluster_with(statuses=(bgp("n1", UP, f"BGPPeer {HOME}/other: spec.vrf: missing"),)),
    ),
    "a quota is mistyped": (
        "LB051",
        cluster_with(an_object("Namespace", "a", "", metadata={"annotations": {"lb.metallb-py.io/max-addresses": "two"}})),
    ),
    "an object is invalid": (
        "LB051",
        cluster_with(
            an_object(
                "ConfigurationState", "controller", status={"result": "Invalid", "errorSummary": "L2Advertisement l2: no"}
            )
        ),
    ),
    "a pool is full": ("LB002", cluster_with(a_pool("public", "192.0.2.10/32"), a_service("other", ""))),
    "the IPv4 range of a dual-stack pool is full": (
        "LB002",
        cluster_with(a_pool("public", "192.0.2.10/32", "2001:db8::/64"), a_service("other", "")),
    ),
    "keepalived left the IP on a node": (
        "LB091",
        cluster_with(
            statuses=(
                speaker("n2") | {"bound_ips": [{"service": "default/web", "address": "192.0.2.10", "interface": "eth0"}]},
            )
        ),
    ),
    "a Gateway has no Service, and its controller removed our condition": (
        "LB092",
        cluster_with(
            a_pod("controller", "n1", arguments=("--gateway-addresses",)),
            *(a_pod("speaker", f"n{one}") for one in (1, 2, 3)),
            an_object("Gateway", "web", "default", spec={"addresses": [{"value": "192.0.2.11"}]}),
        ),
    ),
    "a pool is not advertised": ("LB030", cluster_with(an_advertisement(ipAddressPools=["other"]))),
    "no Pod is ready": (
        "LB012",
        cluster_with(
            endpoints(ready=False),
            announced("n1", "other"),
            statuses=(speaker("n1", reason="NO_READY_ENDPOINT", detail="none of the endpoints is ready"),),
        ),
    ),
}
