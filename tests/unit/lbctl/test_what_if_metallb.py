"""`lbctl what-if` on a cluster that runs MetalLB. tests/cluster/test_what_if_metallb.py compares it with power cuts."""

import json
from dataclasses import replace

import pytest

from config.networks import NETWORKS
from lbctl.analysis.doctor.checks import installation_findings, run_checks
from lbctl.commands.what_if import render_forecast
from lbctl.dashboard.page import Reading, page
from lbctl.dashboard.view import view
from lbctl.facts.api import STATES
from tests.support.lbctl.clusters import an_object
from tests.support.lbctl.sites import CLAIM, SiteBuilder, small_site


def outages(site, name):
    row = next(row for row in site.forecast().rows if str(row.subject) == name)
    return str(row.loss.outage), str(row.switched.loss.outage)


@pytest.mark.parametrize(
    ("image", "has_subnets", "is_metallb"),
    [
        ("quay.io/metallb/{}:v0.14.9", False, True),
        ("quay.io/metallb/{}:v0.16.2", True, True),  # After a rollback.
        ("docker.io/bitnami/metallb-{}:0.14.9", False, True),
        ("registry.example.org/{}@sha256:0a1b", False, True),
        ("registry.example.org/metallb-rhel9:v4.18", False, True),
        ("registry.example.org/metallb:mirrored", True, False),
        ("registry.example.org/metallb/metallb-py:v0.12.0", False, False),
        ("registry.example.org/balancer:speaker-fix", False, False),
    ],
)
def test_metallb_is_told_from_a_mirror_of_our_image(image, has_subnets, is_metallb):
    site = SiteBuilder()
    site.use_metallb(image)
    state = an_object("ConfigurationState", "speaker-n1", metadata={"annotations": {NETWORKS: "{}"} if has_subnets else {}})
    assert replace(site.facts(), states=(STATES.from_mapping(state),)).runs_metallb == is_metallb


@pytest.mark.parametrize(
    ("cluster", "service", "today", "switched"),
    [
        ({}, {}, "up to 10 s", "up to 1.5 s"),
        ({"nodes": 11}, {}, "up to 11 s", "up to 1.5 s"),
        ({}, {"policy": "Cluster"}, "up to 56 s", "up to 1.5 s"),
        ({"control_plane": ["n1", "n2", "n3"]}, {"policy": "Cluster"}, "up to 74 s", "up to 1.5 s"),
        ({"control_plane": ["n1"]}, {"policy": "Cluster"}, "until repair", "up to 1.5 s"),
        ({}, {"policy": "Cluster", "sessionAffinity": "ClientIP"}, "up to 56 s", "up to 5 s"),
        ({"nodes": 2}, {"policy": "Cluster", "sessionAffinity": "ClientIP"}, "up to 56 s", "up to 56 s"),
        ({}, {"on": ["n2"]}, "minutes", "minutes"),
        ({}, {"bgp": True}, "up to 91 s", "up to 91 s"),
    ],
)
def test_each_outage_is_predicted_for_today_and_after_the_switch(cluster, service, today, switched):
    site = SiteBuilder(**cluster)
    site.use_metallb()
    site.load_balancer("web", **service)
    assert outages(site, "svc/web") == (today, switched)


@pytest.mark.parametrize(
    ("version", "peer", "today"), [("0.15.2", {}, 181), ("0.14.8", {}, 91), ("0.15.2", {"holdTime": "9s"}, 10)]
)
def test_frr_has_its_own_default_hold_time(version, peer, today):
    site = SiteBuilder()
    site.use_metallb(f"quay.io/metallb/{{}}:v{version}", METALLB_BGP_TYPE="frr")
    site.peer |= peer
    site.load_balancer("web", bgp=True)
    assert outages(site, "svc/web") == (f"up to {today} s", f"up to {min(today, 91)} s")


def test_with_fast_bfd_metallb_is_said_to_be_faster():
    site = SiteBuilder()
    site.use_metallb(METALLB_BGP_TYPE="frr")
    site.peer["bfdProfile"] = "slow"
    site.find("BFDProfile")[0]["spec"] = {"transmitInterval": 100}
    site.load_balancer("web", bgp=True)
    assert site.forecast().savings == "For 1 of 1, MetalLB is faster."


def test_no_gain_is_claimed_over_an_unknown_outage():
    site = SiteBuilder()
    site.use_metallb(METALLB_NODE_NAME="")
    site.load_balancer("web")
    assert outages(site, "svc/web") == ("unknown", "up to 1.5 s")
    assert not site.forecast().savings


@pytest.mark.parametrize(
    ("daemon_sets", "external", "behind_ingress"),
    [
        (["kube-flannel-ds"], "up to 1.5 s", "up to 1.5 s"),
        (["cilium", "kube-proxy"], "up to 1.5 s", "up to 5 s"),
        (["cilium"], "up to 5 s", "up to 5 s"),
        (["calico-node"], "up to 5 s", "up to 5 s"),
        (["calico-node", "kube-proxy"], "up to 1.5 s", "up to 1.5 s"),
    ],
)
def test_the_cni_limits_what_the_switch_promises(daemon_sets, external, behind_ingress):
    site = SiteBuilder()
    site.use_metallb()
    site.ingress("shop", site.load_balancer("traefik", policy="Cluster"))
    for name in daemon_sets:
        site.service(name, owner="DaemonSet")
    assert outages(site, "svc/traefik")[1] == external
    assert outages(site, "ingress/shop")[1] == behind_ingress


@pytest.mark.parametrize(
    ("kubelet", "cilium", "switched"),
    [("v1.34.1", "v1.19.0", "up to 5 s"), ("v1.34.1", "v1.18.2", "up to 5 s"), ("v1.29.4", "v1.19.0", "up to 56 s")],
)
def test_no_gain_is_promised_where_the_plan_gives_the_basic_install(kubelet, cilium, switched):
    site = SiteBuilder()
    site.use_metallb()
    site.load_balancer("web", policy="Cluster")
    site.service("cilium", owner="DaemonSet", pod={"containers": [{"image": f"quay.io/cilium/cilium:{cilium}"}]})
    for node in site.find("Node"):
        node["status"]["nodeInfo"] = {"kubeletVersion": kubelet}
    assert outages(site, "svc/web") == ("up to 56 s", switched)
    assert ("can hang" in site.forecast().caveat) == (switched == "up to 5 s")


def test_the_switch_is_advised_only_where_it_gains_and_the_limit_applies_to_today(capsys):
    site = SiteBuilder()
    site.use_metallb()
    address = site.load_balancer("traefik")
    site.ingress("files", address, pod=CLAIM)
    assert render_forecast(site.forecast(), None, "json") == 0
    data = json.loads(capsys.readouterr().out)
    files, traefik = data["outages"]
    assert data["load_balancer"] == "MetalLB"
    assert (files["outage_s"], files["switched"]["outage_s"]) == (56, 56)
    assert "migrate plan" in traefik["remedy"]
    assert "migrate plan" not in files["remedy"]
    assert "volume claim" in files["switched"]["because"]
    assert render_forecast(site.forecast(), 55, "json") == 1


def test_the_dashboard_shows_both_outages():
    site = small_site()
    site.use_metallb()
    html = page(Reading(view(site.facts(), site.applications()), began_at=0), now=0)
    assert "up to 10 s with MetalLB<br>up to 1.5 s after a switch" in html
    assert "switching gains nothing" in html


def test_doctor_and_status_advise_finishing_the_migration_instead_of_giving_metallb_our_flags():
    site = SiteBuilder()
    (container,) = site.find("Pod")[-1]["spec"]["containers"]
    container |= {"image": "quay.io/metallb/speaker:v0.16.2", "args": []}
    del site.statuses["n3"]
    facts = site.facts()
    of_doctor = [warning for result in run_checks(facts) for warning in result.warnings]
    for findings in (of_doctor, installation_findings(facts)):
        advised = {finding.code for finding in findings if "lbctl migrate plan" in finding.remedy}
        assert advised >= {"LB076", "LB085"}
