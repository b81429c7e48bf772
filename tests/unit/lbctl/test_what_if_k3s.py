"""`lbctl what-if` on k3s: before the install, and for its Traefik and CoreDNS."""

import json
from dataclasses import replace

import pytest

from lbctl.analysis.outages.forecast import forecast
from lbctl.commands.what_if import render_forecast
from metallb_py.kube.k3s import ARGUMENTS
from tests.support.lbctl.clusters import a_cluster
from tests.support.lbctl.sites import SiteBuilder

EXAMPLE = "kubectl apply -f docs/examples/k3s.yaml"


def a_k3s_site():
    site = SiteBuilder(control_plane=["n1"])
    for node in site.find("Node"):
        role = "server" if node["metadata"]["name"] == "n1" else "agent"
        node["metadata"]["annotations"] = {ARGUMENTS: json.dumps([role])}
    return site


def before_the_install(site, node=None):
    facts = a_cluster(*site.find("Node"), *site.find("Service"), *site.find("EndpointSlice"))
    return forecast(replace(facts, daemons=(), not_installed="not installed"), site.applications(), node)


def outages(predicted):
    return {str(row.subject): (str(row.loss.outage), str(row.switched.loss.outage)) for row in predicted.rows}


def test_servicelb_is_compared_with_an_installation(capsys):
    site = a_k3s_site()
    site.ingress("shop", site.load_balancer("traefik", policy="Cluster"))
    site.load_balancer("wiki", on=["n2"])
    site.cluster_dns(on=["n2", "n3"])
    predicted = before_the_install(site)
    assert outages(predicted) == {
        "svc/traefik": ("until repair", "up to 1.5 s"),
        "ingress/shop": ("until repair", "up to 1.5 s"),
        "svc/wiki": ("until repair", "minutes"),
        "cluster DNS": ("up to 56 s", "up to 1.5 s"),
    }
    assert render_forecast(predicted, 5, "text") == 1
    printed = capsys.readouterr().out
    assert "Found ServiceLB" in printed
    assert "MetalLB" not in printed
    assert "migrate" not in printed


@pytest.mark.parametrize(("policy", "today"), [("Cluster", "until repair"), ("Local", "none")])
def test_servicelb_uses_a_node_without_pods_only_for_cluster_services(policy, today):
    site = a_k3s_site()
    site.load_balancer("web", policy=policy, on=["n1", "n2"])
    assert outages(before_the_install(site, "n3"))["svc/web"][0] == today


@pytest.mark.parametrize(
    ("make_site", "namespace", "advice"),
    [(a_k3s_site, "kube-system", EXAMPLE), (a_k3s_site, "default", "Scale"), (SiteBuilder, "kube-system", "Scale")],
)
@pytest.mark.parametrize("name", ["traefik", "coredns"])
def test_the_example_is_advised_only_for_the_workloads_of_k3s(make_site, namespace, name, advice):
    site = make_site()
    site.load_balancer(name, namespace=namespace, on=["n2"])
    (remedy,) = site.forecast().remedies
    assert advice in remedy


@pytest.mark.parametrize(
    ("key", "advice"), [("kubernetes.io/hostname", "kubectl delete pod -n kube-system kube-dns-"), ("zone", "Spread the Pods")]
)
def test_pods_that_already_have_spread_constraints_are_to_be_replaced(key, advice):
    site = a_k3s_site()
    site.cluster_dns(on=["n2", "n2"], pod={"topologySpreadConstraints": [{"topologyKey": key, "maxSkew": 1}]})
    (remedy,) = site.forecast().remedies
    assert advice in remedy
