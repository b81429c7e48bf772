"""lbctl doctor finds k3s's ServiceLB before that has a Pod."""

import json
from dataclasses import replace

import pytest

from lbctl.analysis.doctor.cluster import check_other_load_balancers
from lbctl.facts.environment import parse_pod
from lbctl.facts.model import Environment
from metallb_py.kube import k3s
from metallb_py.kube.resources import PODS
from tests.support.lbctl.clusters import a_cluster, a_node, an_object


def verdicts(annotation, *, is_installed=False, pods=()):
    node = a_node("n1")
    node["metadata"]["annotations"] = {"k3s.io/node-args": annotation}
    facts = replace(a_cluster(node), environment=Environment(pods=pods))
    if not is_installed:
        facts = replace(facts, daemons=())
    return [f"{'warn' if finding.advisory else 'fail'} {finding.code}" for finding in check_other_load_balancers(facts)]


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ("server", ["fail LB062"]),
        ("server --disable traefik --node-label servicelb=no", ["fail LB062"]),
        ("server --disable-cloud-controller", ["fail LB062"]),
        ("server --disable traefik --disable servicelb", []),
        ("server --disable=traefik,servicelb", []),
        ("agent --server https://192.0.2.1:6443", []),
    ],
)
def test_servicelb_is_on_unless_the_server_disables_it(arguments, expected):
    assert verdicts(json.dumps(arguments.split())) == expected


@pytest.mark.parametrize("annotation", ["", "server", "7", "[]"])
def test_unreadable_arguments_are_no_finding(annotation):
    assert verdicts(annotation) == []


def test_an_idle_servicelb_stops_no_upgrade():
    assert verdicts('["server"]', is_installed=True) == ["warn LB062"]


def test_a_servicelb_with_pods_is_reported_once():
    pod = an_object("Pod", "svclb-web", "kube-system", spec={"containers": [{"image": "rancher/klipper-lb:v0.4"}]})
    assert verdicts('["server"]', pods=(parse_pod(PODS.raw().from_mapping(pod)),)) == ["fail LB062"]


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ("server --disable traefik,servicelb", False),
        ("server --disable my-servicelb", True),
        ("server --disable servicelb --disable-cloud-controller", True),
        ("", True),
        ("agent", None),
    ],
)
def test_only_a_server_without_any_service_controller_rules_out_an_owner_of_the_finalizer(arguments, expected):
    assert k3s.may_own_finalizer(arguments.split()) is expected
