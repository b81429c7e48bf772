"""The Announced condition and `lbctl explain` agree with what the client sees, with and without access to /status."""

import json
from collections.abc import Iterator

import pytest

from lab.clients.kubectl import CommandError
from lab.cluster.handle import SYSTEM, Cluster
from lab.faults import model as faults
from lab.waiting import wait_for
from tests.cluster.services import create_service
from tests.support.marks import long


@pytest.fixture(autouse=True)
def _viewer(cluster: Cluster) -> Iterator[None]:
    """The user `viewer` may list everything, but cannot port-forward."""
    cluster.kubectl("create", "clusterrole", "viewer", "--verb=list", "--resource=*.*")
    cluster.kubectl("create", "clusterrolebinding", "viewer", "--clusterrole=viewer", "--user=viewer")
    yield
    cluster.kubectl("delete", "clusterrole,clusterrolebinding", "viewer")


def expect(cluster: Cluster, service: str, reason: str) -> None:
    """Wait for the condition's reason, then compare lbctl and curl with it."""
    path = 'jsonpath={.status.conditions[?(@.type=="lb.metallb-py.io/Announced")].reason}'
    wait_for(
        lambda: cluster.kubectl("get", "service", service, "-o", path) == reason, f"the reason {reason}", retry=CommandError
    )
    announced, ip = reason == "Announced", cluster.external_ip(service)
    wait_for(lambda: bool(cluster.curl(ip)) == announced, "the client to agree")
    for flags in ((), ("--as", "viewer")):
        done = cluster.lbctl("explain", service, "-o", "json", *flags)
        assert (done.returncode, json.loads(done.stdout)["announced"]) == (0 if announced else 1, announced), done.stdout


def test_a_bgp_service_is_announced_only_once_a_session_is_established(cluster: Cluster) -> None:
    cluster.kubectl("apply", "-f", "docs/tutorial/bgp.yaml")
    create_service(cluster, "routed", "routed")
    expect(cluster, "routed", "SessionDown")
    cluster.start_bird(bfd_ms=1000)
    expect(cluster, "routed", "Announced")


@long
def test_a_service_is_not_announced_once_its_only_eligible_node_is_dead(cluster: Cluster) -> None:
    controllers = cluster.get("pods", "-n", SYSTEM, "-l", "component=controller")["items"]
    victim = min({*cluster.nodes} - {pod["spec"]["nodeName"] for pod in controllers})
    for kind, spec in (
        ("IPAddressPool", {"addresses": ["192.168.20.201/32"], "autoAssign": False}),
        (
            "L2Advertisement",
            {"ipAddressPools": ["pinned"], "nodeSelectors": [{"matchLabels": {"kubernetes.io/hostname": victim}}]},
        ),
    ):
        cluster.apply(
            {
                "apiVersion": "metallb.io/v1beta1",
                "kind": kind,
                "metadata": {"name": "pinned", "namespace": SYSTEM},
                "spec": spec,
            }
        )
    create_service(cluster, "pinned", "pinned")
    expect(cluster, "pinned", "Announced")
    cluster.inject(faults.Kill(victim))
    expect(cluster, "pinned", "SpeakerDown")
    cluster.heal()
    expect(cluster, "pinned", "Announced")
