"""Which Pods count as an ingress controller, and as the same version of a workload. This node is 1, and node 3 fails."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from config.rules import INGRESS_CONTROLLER
from metallb_py.kube import resources
from metallb_py.kube.objects import Container, PodSpec
from speaker.steering.avoidance.ingress.pod_clients import is_ingress_controller
from speaker.steering.avoidance.replaceable.workload_samples import REVISION_LABEL, Samples
from tests.unit.speaker.ingress_site import OWNER, REPLICA, Site, ip

NAME = "app.kubernetes.io/name"


def hand_written(*containers, pods="ingress-1 ingress-2 ingress-3"):
    """Return a site whose LoadBalancer Service has no label that tells what its Pods are."""
    site = Site()
    site.pods["ingress"] = REPLICA | {"spec": {"containers": containers}}
    site.put("ingress", pods, type="LoadBalancer")
    site.describe("ingress", labels={})
    return site


@pytest.mark.parametrize(
    ("name", "labels", "is_client"),
    [
        ("envoy", {"app": "envoy"}, True),  # Contour's quickstart.
        ("kong-gateway-proxy", {NAME: "gateway"}, True),
        ("envoy-eg-1a2b3c4d", {"gateway.envoyproxy.io/owning-gatewayclass": "eg"}, True),  # With mergeGateways.
        ("internal", {"app": "internal", "istio": "internal"}, True),
        ("istio-internal", {"app": "istio-internal", "istio": "internal"}, True),
        ("istiod", {"app": "istiod", "istio": "pilot"}, False),
        ("shop", {"app": "shop", "istio": "enabled"}, False),
        ("gateway", {NAME: "gateway"}, False),
    ],
)
def test_the_usual_installs_are_recognized_by_their_service(name, labels, is_client):
    site = hand_written()
    site.describe("ingress", labels=labels)
    service = site.services["default/ingress"]
    assert is_ingress_controller(replace(service, metadata=replace(service.metadata, name=name))) == is_client


@pytest.mark.parametrize(
    ("containers", "is_client"),
    [
        ([{"image": "localhost/traefik:1"}], True),
        ([{"image": "traefik"}], True),
        ([{"image": "mirror.example:5000/rancher/mirrored-library-traefik@sha256:0a"}], True),
        ([{"image": "example.org/edge:1", "command": ["/traefik"], "args": ["--ping"]}], True),
        ([{"image": "registry.k8s.io/ingress-nginx/controller:v1", "args": ["/nginx-ingress-controller"]}], True),
        ([{"image": "nginx/nginx-ingress:5"}], True),
        ([{"image": "haproxytech/kubernetes-ingress:3"}], True),
        ([{"image": "kong/kong-gateway:3"}], True),
        ([{"image": "ghcr.io/projectcontour/contour:v1"}, {"image": "envoyproxy/envoy:v1"}], True),
        ([{"image": "traefik:v3"}, {"image": "fluent-bit:4"}], True),
        ([{"image": "prom/prometheus:v3"}, {"image": "traefik:v3"}], False),
        ([{"image": "istio/proxyv2:1"}, {"image": "prom/prometheus:v3"}], False),
        ([{"image": "envoyproxy/envoy:v1"}, {"image": "prom/prometheus:v3"}], False),
        ([{"image": "traefik/whoami:v1"}], False),
        ([{"image": "thomseddon/traefik-forward-auth:2"}], False),
        ([{"image": "traefik:5000/shop:traefik"}], False),
        ([{"image": "nginx:1", "args": ["--upstream", "traefik"]}], False),
        ([], False),
    ],
)
def test_a_hand_written_install_is_recognized_by_its_first_container(containers, is_client):
    assert bool(hand_written(*containers).replacements()) == is_client


def test_a_controller_with_one_pod_is_recognized():
    assert hand_written({"image": "traefik"}, pods="ingress-1").replacements()


def test_a_controller_that_is_read_during_the_failure_becomes_a_client():
    site = hand_written({"image": "traefik"})
    assert not site.table.update(site.world, {"3"}, set()).pairs
    assert site.replacements()


def test_the_annotation_outranks_the_image():
    site = hand_written({"image": "traefik"})
    site.describe("ingress", annotations={INGRESS_CONTROLLER: "false"})
    assert not site.replacements()


def test_a_pod_that_only_shares_the_controllers_service_or_ip_is_no_client():
    site = hand_written({"image": "traefik"}, pods="ingress-1 other-1")
    assert site.redirects().pairs == {(ip("ingress-1"), ip("web-3"))}

    sharing = replace(site.world.services["default/ingress"], key="default/ssh")
    site.world = replace(site.world, services={**site.world.services, "default/ssh": sharing})
    site.put("ingress", "ingress-1", type="LoadBalancer")
    site.put("ssh", "other-1", type="LoadBalancer")
    assert site.redirects().pairs == {(ip("ingress-1"), ip("web-3"))}


def a_pod(name, kind="ReplicaSet", owner="", revision=""):
    owners = [OWNER | {"kind": kind, "uid": owner}] if owner else []
    metadata = {"name": name, "ownerReferences": owners, "labels": {REVISION_LABEL: revision} if revision else {}}
    return resources.PODS.from_mapping({"metadata": metadata})


def replica(deployment, template_hash, suffix):
    """Return a Deployment's Pod, named as the API server does."""
    replica_set = f"{deployment}-{template_hash}"
    return a_pod(f"{replica_set}-"[:58] + suffix, owner=replica_set)


def replacements_among(lost, same, other, *, read=(1, 2, 3)):
    """Put `same` on node 1, `other` on node 2 and `lost` on node 3. Return the replacements, if the Pods in `read` are read."""
    site = Site()
    site.read_pods()
    pods = {pod.metadata.name: (node, pod) for node, pod in enumerate((same, other, lost), 1)}
    (endpoint_slice,) = site.slices["default/web"]
    renamed = zip(endpoint_slice.endpoints, pods, strict=True)
    endpoints = tuple(replace(endpoint, target_ref=replace(endpoint.target_ref, name=name)) for endpoint, name in renamed)
    site.slices["default/web"] = [replace(endpoint_slice, endpoints=endpoints)]
    workloads = site.table.workloads
    workloads.changed(["default/web"])
    while unread := workloads.next_unread(site.world):
        node, pod = pods[unread.pod]
        workloads.record(unread, pod if node in read else None)
    return site.replacements()


@pytest.mark.parametrize("length", [10, *range(45, 60), 80])
def test_no_redirect_leads_to_another_replica_set_however_long_the_name(length):
    deployment = "shop-".ljust(length, "x")
    old, new = "6d4f8b7c9d", "6d4f8b7c9f"
    pods = replica(deployment, old, "aaaaa"), replica(deployment, old, "bbbbb"), replica(deployment, new, "ccccc")
    assert replacements_among(*pods) == {ip("web-1")}


def test_no_redirect_leads_to_another_deployment_whose_name_begins_alike():
    v1, v2 = ("shop-".ljust(60, "x") + version for version in ("-v1", "-v2"))
    pods = replica(v1, "6d4f8", "aaaaa"), replica(v1, "6d4f8", "bbbbb"), replica(v2, "6d4f8", "ccccc")
    assert replacements_among(*pods) == {ip("web-1")}


@pytest.mark.parametrize(
    "other",
    [
        a_pod("web-ccccc", "DaemonSet", "web", revision="new"),
        a_pod("web-ccccc", "DaemonSet", "created again", revision="old"),
        a_pod("web-ccccc", "ReplicationController", "another"),
        a_pod("web-canary"),
    ],
)
def test_no_redirect_leads_from_a_daemon_sets_pod_to_another_revision_or_owner(other):
    lost, same = (a_pod(name, "DaemonSet", "web", revision="old") for name in ("web-aaaaa", "web-bbbbb"))
    assert replacements_among(lost, same, other) == {ip("web-1")}


def test_a_pod_whose_version_is_unknown_is_no_replacement():
    pods = [a_pod(name, "DaemonSet", "web", revision="old") for name in ("web-aaaaa", "web-bbbbb", "web-ccccc")]
    assert replacements_among(*pods) == {ip("web-1"), ip("web-2")}
    assert replacements_among(*pods, read=(1, 3)) == {ip("web-1")}


def test_another_speaker_learns_the_version_and_the_controller():
    pod = replace(a_pod("edge-a", "DaemonSet", "edge", "old"), spec=PodSpec(containers=(Container(image="traefik"),)))
    ours, theirs = Samples(), Samples()
    ours.record("default/edge", "edge-a", pod)
    theirs.adopt("default/edge", ours.export(["default/edge"])["default/edge"])
    assert theirs.find("default/edge", "edge-a").is_ingress_controller
    assert theirs.find("default/edge", "edge-b") is None
