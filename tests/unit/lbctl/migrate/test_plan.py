"""`lbctl migrate plan` against golden files: plan/NAME.yaml has the objects, plan/NAME.txt the output.

After an intended change, run WRITE=1 pytest tests/unit/lbctl/migrate/test_plan.py and review the diff.
"""

from __future__ import annotations

import json
import os
import re
from pathlib import Path

import pytest

from lbctl.__main__ import main
from lbctl.documents import Document
from lbctl.migrate.manifests import EXCLUDED_INTERFACES
from lbctl.migrate.plan import plan
from lbctl.migrate.steps import Section
from tests.support.lbctl.gitops import resource
from tests.unit.lbctl.migrate.broken import documents, with_anything_anywhere
from tools.release.product import CHART, ROOT

FILES = sorted((Path(__file__).parent / "plan").glob("*.yaml"))
NAMES = [file.stem for file in FILES]


@pytest.mark.parametrize("file", FILES, ids=NAMES)
def test_plan_lists_expected_steps(file: Path, capsys: pytest.CaptureFixture[str]) -> None:
    status = main(["migrate", "plan", str(file)])
    said = capsys.readouterr().out.replace(str(file), file.name)
    expected = file.with_suffix(".txt")
    if os.environ.get("WRITE"):
        expected.write_text(said)
    assert said == expected.read_text()
    assert status == (1 if Section.PREREQUISITE.value in said else 0)


@pytest.mark.parametrize("file", FILES, ids=NAMES)
def test_malformed_fields_do_not_crash(file: Path) -> None:
    for broken in with_anything_anywhere(file):
        found = plan([Document("", one) for one in broken], everything=True)
        assert found is None or all(str(one.problem) for one in found.steps)


def test_migrated_speakers_are_not_reported() -> None:
    (file,) = (one for one in FILES if one.stem == "helm")
    found = documents(file)
    for one in found:
        one["spec"]["template"]["spec"]["containers"][0]["image"] = "registry.example.org/metallb-py:v0.2.0"
    assert plan([Document("", one) for one in found], everything=True).steps == []


def test_missing_cluster_is_reported(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.delenv("KUBECONFIG", raising=False)
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))
    assert main(["migrate", "plan"]) == 2
    assert "no API server configured" in capsys.readouterr().err


@pytest.mark.parametrize(("name", "status"), [("helm", 0), ("frr-k8s", 0), ("patched-manifests", 0), ("refused", 1)])
def test_accept_clears_only_named_prerequisites(name: str, status: int, capsys: pytest.CaptureFixture[str]) -> None:
    command = ["migrate", "plan", "-o", "json", str(FILES[NAMES.index(name)])]
    assert main(command) == 1
    before = json.loads(capsys.readouterr().out)
    accepted = [f"--accept={step['name']}" for step in before["steps"] if step["section"] == "prerequisite"]
    assert main([*command, *accepted]) == status
    after = json.loads(capsys.readouterr().out)
    assert not before["ready"]
    assert after["ready"] == (status == 0)
    assert len(after["steps"]) == len(before["steps"])


def test_a_values_file_gives_the_version_and_the_bgp_mode(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    values = tmp_path / "values.yaml"
    values.write_text("speaker: {logLevel: info}")
    assert main(["migrate", "plan", str(values), "--metallb-version=0.14.9", "-o", "json"]) == 0
    compared = json.loads(capsys.readouterr().out)["metallb"]
    assert compared == [{"object": "Helm release metallb", "version": "0.14.9", "bgp_mode": "frr"}]


def test_no_upgrade_is_printed_that_would_delete_a_pool(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    pool = resource("metallb.io/v1beta1", "IPAddressPool", "lan", spec={"addresses": ["192.0.2.0/28"]})
    values = tmp_path / "values.yaml"
    values.write_text(json.dumps({"speaker": {"logLevel": "info"}, "extraDeploy": [pool]}))
    command = ["migrate", "plan", str(values), "--metallb-version=0.16.2"]
    assert main(command) == 1
    assert "helm upgrade" not in capsys.readouterr().out
    main([*command, "--accept=extra-resources"])
    assert "helm upgrade" in capsys.readouterr().out
    values.write_text(values.read_text().replace("extraDeploy", "extraObjects"))  # As the plan advises.
    assert main(command) == 0


@pytest.mark.parametrize("values", [{}, {"frrk8s": {"enabled": True}}])
def test_argo_cd_is_not_stopped_for_crds_which_it_never_prunes(values, tmp_path: Path, capsys) -> None:
    source = {"repoURL": "https://charts.example.org", "chart": "metallb", "targetRevision": "0.16.2"}
    spec = {"destination": {"namespace": "metallb-system"}, "source": source | {"helm": {"valuesObject": values}}}
    file = tmp_path / "application.yaml"
    file.write_text(json.dumps(resource("argoproj.io/v1alpha1", "Application", "metallb", spec=spec)))
    assert main(["migrate", "plan", str(file)]) == 0
    assert "Add the value migration.confirm: true" in capsys.readouterr().out, "the chart would refuse without it"


@pytest.mark.parametrize("name", ["metallb-py:v0.14.0", "example.org:5000/metallb-py:v1", "example.org/metallb-py@sha256:0a"])
def test_an_image_repository_has_no_tag(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    command = ["migrate", "plan", str(FILES[NAMES.index("flux")]), "--image-repository"]
    main([*command, "example.org:5000/lb/metallb-py"])
    assert "image.repository: example.org:5000/lb/metallb-py\n" in capsys.readouterr().out
    with pytest.raises(SystemExit):
        main([*command, name])
    assert "without a tag" in capsys.readouterr().err


@pytest.mark.parametrize("page", ["docs/how-to/migrate-from-metallb.md", "docs/how-to/migrate-from-frr-k8s.md"])
def test_the_guides_have_no_copy_of_the_plans_commands(page: str) -> None:
    copies = r"(?m)^ *(?:\$ )?(?:helm (?:upgrade|rollback)|kubectl .*\b(?:apply|delete)|lbctl migrate save) .*"
    assert re.findall(copies, (ROOT / page).read_text()) == []


def test_excluded_interfaces_match_the_chart() -> None:
    template = (CHART / "templates/speaker/configmap.yaml").read_text()
    assert set(re.findall(r'"\^(.*?)\$?"', template)) == EXCLUDED_INTERFACES


@pytest.mark.parametrize(("minimum", "prerequisites"), [("VersionTLS12", []), ("VersionTLS11", ["custom-settings"])])
def test_the_tls_version_of_the_stock_manifests_is_no_custom_setting(minimum: str, prerequisites: list[str]) -> None:
    arguments = ["--port=7472", "--log-level=info", f"--tls-min-version={minimum}"]
    container = {"name": "controller", "image": "quay.io/metallb/controller:v0.15.3", "args": arguments}
    controller = resource("apps/v1", "Deployment", "controller", spec={"template": {"spec": {"containers": [container]}}})
    assert [step.name for step in plan([Document("", controller)], everything=True).steps] == prerequisites
