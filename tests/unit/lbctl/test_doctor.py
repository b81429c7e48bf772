"""doctor finds what is wrong in each of these clusters, and nothing in a healthy one."""

from __future__ import annotations

from dataclasses import replace

import pytest

from config.codes import CODES
from lbctl.analysis.doctor import processes
from lbctl.analysis.doctor.checks import run_checks
from lbctl.commands import doctor
from lbctl.facts.environment import parse_pod
from lbctl.facts.model import Event, Facts
from metallb_py.kube.resources import PODS
from tests.support.lbctl.clusters import (
    ADDRESS,
    HOME,
    a_cluster,
    a_service,
    an_object,
    with_only,
)
from tests.support.lbctl.statuses import UP, bgp, controller, speaker
from tests.unit.lbctl.faults import FAULTS, a_foreign_pod, cluster_with, view

FITTED_REMEDIES = {
    "no Pod is ready": "Provide an EndpointSlice",
    "k3s brought its own load balancer": "--disable=servicelb",
    "MetalLB runs in another namespace": "lbctl migrate plan",
}


@pytest.mark.parametrize("fault", FAULTS)
def test_each_fault_is_found_with_its_remedy(fault: str, capsys: pytest.CaptureFixture[str]) -> None:
    code, facts = FAULTS[fault]
    assert doctor.render(facts, "text", before=False) == 1
    said = " ".join(capsys.readouterr().out.split())
    assert f"{code}: " in said
    assert FITTED_REMEDIES.get(fault, CODES[code].remedy) in said


def test_nothing_is_found_in_a_healthy_cluster(capsys: pytest.CaptureFixture[str]) -> None:
    assert doctor.render(cluster_with(), "text", before=False) == 0
    said = capsys.readouterr().out
    assert "FAIL" not in said
    assert "UNKNOWN" not in said
    up = bgp("n1", UP) | speaker("n1", announcing=True, winner="n1", addresses=[ADDRESS]) | view("alive", "alive", "alive")
    assert doctor.render(cluster_with(statuses=(up,)), "text", before=False) == 0


def test_unreadable_data_is_not_ok(capsys: pytest.CaptureFixture[str]) -> None:
    assert (
        doctor.render(a_cluster(unread="Service Node Event IPAddressPool BGPPeer ConfigurationState Pod"), "text", before=False)
        == 2
    )
    assert " OK" not in capsys.readouterr().out


def with_memberlist_port(facts: Facts, port: int) -> Facts:
    own = a_foreign_pod("any", port, METALLB_ML_BIND_PORT=str(port)) | {"metadata": {"name": "speaker-n1", "namespace": HOME}}
    pods = (*(facts.environment.pods or ()), parse_pod(PODS.raw().from_mapping(own)))
    return replace(facts, environment=replace(facts.environment, pods=pods))


SESSIONS_UP = tuple(bgp(node, UP) for node in ("n1", "n2", "n3"))
NOT_A_FAULT: dict[str, tuple[str, Facts]] = {
    "memberlist was moved to another port": ("LB061", with_memberlist_port(cluster_with(a_foreign_pod("swarm", 7946)), 7947)),
    "Calico peers with other routers": (
        "LB061",
        cluster_with(a_foreign_pod("docker.io/calico/node:v3"), an_object("BGPPeer", "router", spec={}), statuses=SESSIONS_UP),
    ),
    "each load balancer has its class": (
        "LB062",
        with_only(cluster_with(a_foreign_pod("rancher/klipper-lb:v0.4")), (controller() | {"world": {"lb_class": "ours"}},)),
    ),
}


@pytest.mark.parametrize("case", NOT_A_FAULT)
def test_no_finding_when_fixed_or_harmless(case: str) -> None:
    code, facts = NOT_A_FAULT[case]
    assert code not in {one.code for result in run_checks(facts) for one in result.findings + result.warnings}


@pytest.mark.parametrize(
    ("mode", "port", "app", "warns"),
    [
        ("ipvs", {}, "other", True),
        ("iptables", {}, "other", False),
        ("ipvs", {}, "web", False),
        ("ipvs", {"hostIP": "192.0.2.1"}, "other", False),
        ("ipvs", {"protocol": "UDP"}, "other", False),
    ],
)
def test_a_host_port_is_reported_if_it_takes_a_services_traffic(mode, port, app, warns):
    spec = {"nodeName": "n1", "containers": [{"ports": [{"containerPort": 8080, "hostPort": 80} | port]}]}
    pod = an_object("Stranger", "stranger", "default", metadata={"labels": {"app": app}}, spec=spec)
    facts = cluster_with(pod, a_service(selector={"app": "web"}), proxy={"mode": mode, "ipvs": {"strictARP": True}})
    warnings = [finding.text for result in run_checks(facts) for finding in result.warnings]
    assert any("on n1, the hostPort 80/TCP of Pod default/stranger" in text for text in warnings) == warns


def test_missing_pods_get_no_remedy_of_their_own_while_pod_security_refuses_them():
    refusal = Event(
        "2026-01-01T00:00:00Z", "DaemonSet metallb-system/speaker", "Warning", "FailedCreate", "violates PodSecurity"
    )
    findings = processes.check_pods(replace(a_cluster(), daemons=(), events=(refusal,)))
    assert {finding.remedy for finding in findings} == {"Kubernetes refuses to create Pods, so fix LB056 first."}
