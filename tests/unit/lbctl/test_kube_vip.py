"""No subcommand advises removing a kube-vip that holds the API server's IP, however it is configured."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import pytest

from lbctl.__main__ import main
from lbctl.analysis.doctor.checks import run_checks
from tests.support.lbctl.clusters import an_object
from tests.unit.lbctl.faults import cluster_with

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
    assert "control plane VIP" in output(["migrate", "convert"], container, tmp_path, capsys)
    assert not doctor_objects(container)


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
