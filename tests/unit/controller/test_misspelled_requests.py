"""A Service whose request is misspelled is not published on an IP that its user did not choose."""

from dataclasses import replace

import msgspec
import pytest

from controller import observe
from metallb_py.kube import objects
from tests.support.builders import a_service
from tests.support.controller.planners import Site, decided, ips

POOL, IPS = "metallb.io/address-pool", "metallb.io/loadBalancerIPs"


def annotated(annotations):
    metadata = {"name": "web", "namespace": "default", "annotations": annotations}
    spec = {"type": "LoadBalancer", "clusterIP": "10.96.0.1"}
    return observe.service(msgspec.convert({"metadata": metadata, "spec": spec}, objects.Service))


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ("metallb.io/adress-pool", POOL),
        ("metallb.io/addressPool", POOL),
        ("metallb.universe.tf/pool", POOL),
        ("lb.metallb-py.io/address-pool", POOL),
        ("metalb.io/address-pool", POOL),
        ("metallb.universe.io/address-pool", POOL),
        ("metallb.io/loadBalancerIP", IPS),
        ("metallb.org/loadbalancerIPs", IPS),
    ],
)
def test_a_new_service_stays_pending_with_the_right_spelling(written, meant):
    decision = decided(annotated({written: "x"}))
    assert (ips(decision), decision.problem_event.reason) == ("", "AllocationFailed")
    assert decision.problem_event.note.count(f"{written}: did you mean {meant}?") == 1


@pytest.mark.parametrize(
    "annotations",
    [
        {"kube-vip.io/loadbalancerIPs": "192.0.2.1"},
        {"projectcalico.org/loadBalancerIPs": "192.0.2.1"},
        {"metal3.io/address-pool": "x"},
        {"metal.equinix.com/loadbalancer-id": "x"},
        {"metallb.io/allow-shared-ips": "x"},
        {"metallb.universe.tf/ip-allocated-from-pool": "default"},
        {"lb.metallb-py.io/keep-address": "1h"},
        {"metallb.io/adress-pool": ""},
        {"metallb.io/adress-pool": "x", POOL: "default"},
        {"metallb.io/loadBalancerIP": "x", IPS: "10.0.0.0"},
    ],
)
def test_other_annotations_block_nothing(annotations):
    assert ips(decided(annotated(annotations))) == "10.0.0.0"


def test_a_requested_pool_does_not_stand_in_for_a_misspelled_ip():
    assert ips(decided(annotated({"metallb.io/loadBalancerIP": "10.0.0.2", POOL: "default"}))) == ""


def test_a_service_keeps_its_ip_with_a_warning_and_gets_it_back_with_its_pool():
    site = Site()
    site.pools(lan="10.0.0.0/30")
    user = replace(annotated({"metalb.io/address-pool": "x"}), recorded=a_service(holds="10.0.0.2", pool="lan").recorded)
    assert site.put(user) == {"web": "10.0.0.2"}
    assert site.planner.decisions[user.key].problem_event.reason == "UnknownAnnotation"
    assert site.pools(other="192.0.2.0/30") == {"web": ""}
    assert site.pools(lan="10.0.0.0/30") == {"web": "10.0.0.2"}
