"""No subcommand advises removing a kube-vip that holds the API server's IP, however it is configured."""

from __future__ import annotations

import json
import re
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
import pytest

from lbctl.__main__ import main
from lbctl.analysis.doctor.checks import run_checks
from lbctl.analysis.findings import Finding
from tests.support.lbctl.clusters import ADDRESS, a_service, an_object
from tests.unit.lbctl.faults import a_foreign_pod, cluster_with
from tests.unit.lbctl.situation_runs import run_explain
from tests.unit.lbctl.situations import LOCAL, Row, owner, pods

Container = dict[str, Any]


def variables(**values: str) -> Container:
    return {"args": ["manager"], "env": [{"name": name, "value": value} for name, value in values.items()]}


ONLY_CONTROL_PLANE = [
    variables(cp_enable="true", svc_enable="false"),
    variables(cp_enable="True"),
    {"args": ["manager", "--controlplane", "--arp"]},
    {"command": ["/kube-vip", "manager", "--controlplane=true", "--services=false"]},
]
BOTH = [variables(cp_enable="true", svc_enable="true"), {"args": ["manager", "--controlplane", "--services"]}]
ONLY_SERVICES = [variables(svc_enable="true"), {"args": ["manager", "--controlplane=false", "--services"]}]


def pod_spec(container: Container) -> dict[str, Any]:
    return {"containers": [{"name": "vip", "image": "ghcr.io/kube-vip/kube-vip:v0.9.2", **container}]}


def output(command: list[str], container: Container, folder: Path, capsys: pytest.CaptureFixture[str]) -> str:
    file = folder / "static-pod.yaml"
    file.write_text(json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "vip"}, "spec": pod_spec(container)}))
    main([*command, str(file)])
    return "".join(capsys.readouterr())


def doctor_objects(container: Container) -> bool:
    facts = cluster_with(an_object("Stranger", "vip", "kube-system", spec=pod_spec(container)))
    return any(finding.code == "LB062" for result in run_checks(facts) for finding in result.findings)


@pytest.mark.parametrize("container", ONLY_CONTROL_PLANE)
def test_one_for_the_control_plane_is_accepted(
    container: Container, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert output(["check"], container, tmp_path, capsys) == "0 objects, 0 errors, 0 warnings\n"
    assert output(["migrate", "convert"], container, tmp_path, capsys) == ""
    assert not doctor_objects(container)


def test_the_router_of_one_for_the_control_plane_is_not_converted(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    container = variables(cp_enable="true", bgp_enable="true", bgp_as="64512", bgp_peers="192.0.2.1:64513::false")
    assert output(["migrate", "convert"], container, tmp_path, capsys) == ""
    may_serve_services = container | {"envFrom": [{"configMapRef": {"name": "settings"}}]}
    assert "kind: BGPPeer" in output(["migrate", "convert"], may_serve_services, tmp_path, capsys)


@pytest.mark.parametrize("container", BOTH)
def test_one_that_also_serves_services_is_kept(
    container: Container, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    checked = output(["check"], container, tmp_path, capsys)
    assert "keep it for the control plane" in checked
    assert not re.search("replace (it )?with", checked)
    assert doctor_objects(container)


@pytest.mark.parametrize("container", ONLY_SERVICES)
def test_no_empty_replacement_is_offered(container: Container, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    checked = output(["check"], container, tmp_path, capsys)
    assert "lbctl migrate convert" in checked
    assert not re.search("replace (it )?with", checked)
    assert "control plane" not in output(["migrate", "convert"], container, tmp_path, capsys)


IMAGE = "ghcr.io/kube-vip/kube-vip:v1.0.0"
BOUND = [{"service": "default/web", "address": ADDRESS, "interface": "eth0"}]


def doctors_findings(code: str, *documents: dict[str, Any]) -> list[Finding]:
    results = run_checks(cluster_with(*documents))
    return [finding for result in results for finding in (*result.findings, *result.warnings) if finding.code == code]


@pytest.mark.parametrize("container", [*BOTH, *ONLY_SERVICES])
def test_doctor_advises_turning_off_only_its_services(container: Container) -> None:
    (finding,) = doctors_findings("LB062", an_object("Stranger", "vip", "kube-system", spec=pod_spec(container)))
    assert "svc_enable=false" in finding.remedy
    assert "Do not remove it" in finding.remedy
    assert "k3s" not in finding.remedy


def test_following_that_advice_ends_the_finding() -> None:
    assert not doctor_objects(variables(svc_enable="false"))


def test_its_cloud_provider_is_told_apart() -> None:
    (finding,) = doctors_findings("LB062", a_foreign_pod("ghcr.io/kube-vip/kube-vip-cloud-provider:v0.0.12"))
    assert "Leave kube-vip itself running" in finding.remedy


def test_an_api_server_behind_a_service_comes_first() -> None:
    (finding,) = doctors_findings("LB062", a_foreign_pod(IMAGE, svc_enable="true"), a_service(ports=[{"port": 6443}]))
    assert finding.remedy.startswith("Service default/web seems to have the API server's IP")


@pytest.mark.parametrize(("control_plane", "warnings"), [("true", 1), ("false", 0)])
def test_a_pool_must_not_contain_its_ip_for_the_api_server(control_plane: str, warnings: int) -> None:
    assert len(doctors_findings("LB008", a_foreign_pod(IMAGE, cp_enable=control_plane, address=ADDRESS))) == warnings


def test_a_service_that_got_the_api_servers_ip_is_the_one_to_move(capsys: pytest.CaptureFixture[str]) -> None:
    run_explain(Row("", "", owner(a_foreign_pod(IMAGE, cp_enable="true", address=ADDRESS), bound_ips=BOUND)))
    printed = capsys.readouterr().out
    assert "give the Service another IP" in printed
    assert "ip address del" not in printed


@pytest.mark.parametrize(("holder", "status"), [("n1", 0), ("n2", 1)])
def test_explain_fails_if_a_node_without_a_local_endpoint_has_the_ip(holder: str, status: int) -> None:
    facts = owner(a_service(**LOCAL), pods("IPv4", "n1"))
    bound = owner(winner=holder, bound_ips=BOUND).speakers[holder].bound_ips
    statuses = tuple(
        msgspec.structs.replace(said, bound_ips=bound) if said is facts.speakers[holder] else said for said in facts.statuses
    )
    assert run_explain(Row("", "", replace(facts, statuses=statuses))) == status
