"""What the plan says about frr-k8s. tests/cluster/test_frr_k8s.py runs its steps."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import pytest

from lbctl.__main__ import main
from lbctl.migrate.frr_k8s import EACH_NODE
from tests.support.lbctl.gitops import argo, flux, resource

Object = dict[str, Any]
SESSION = {"myASN": 64512, "peerASN": 64513, "peerAddress": "198.51.100.1"}
PEER = resource("metallb.io/v1beta2", "BGPPeer", "tor", spec=SESSION)
WITH_BFD = [
    resource("metallb.io/v1beta2", "BGPPeer", "tor", spec=SESSION | {"bfdProfile": "fast"}),
    resource("metallb.io/v1beta1", "BFDProfile", "fast", spec={}),
]
EXTERNAL = {"frrk8s": {"enabled": False, "external": True, "namespace": "routing"}}
SIDECARS = {"frrk8s": {"enabled": False}, "speaker": {"frr": {"enabled": True}}}


def release(values: Object | None = None) -> Object:
    return flux(chart={"spec": {"chart": "metallb", "version": "0.16.1"}}, values=values or {})


def speakers(mode: str, *, by_helm: bool = False) -> Object:
    container = {
        "name": "speaker",
        "image": "quay.io/metallb/speaker:v0.16.1",
        "env": [{"name": "METALLB_BGP_TYPE", "value": mode}],
    }
    daemon_set = resource("apps/v1", "DaemonSet", "speaker", spec={"template": {"spec": {"containers": [container]}}})
    if by_helm:
        daemon_set["metadata"]["labels"] = {"app.kubernetes.io/managed-by": "Helm"}
        daemon_set["metadata"]["annotations"] = {"meta.helm.sh/release-name": "lb"}
    return daemon_set


class Planner:
    def __init__(self, file: Path, capsys: pytest.CaptureFixture[str]) -> None:
        self._file = file
        self._capsys = capsys

    def text(self, *objects: Object, flags: tuple[str, ...] = ()) -> str:
        self._file.write_text("\n---\n".join(map(json.dumps, objects)))
        main(["migrate", "plan", str(self._file), *flags])
        return self._capsys.readouterr().out

    def data(self, *objects: Object, flags: tuple[str, ...] = ()) -> Object:
        return json.loads(self.text(*objects, flags=("-o", "json", *flags)))

    def sections(self, words: str, *objects: Object) -> list[str]:
        """Return the sections of the steps that have these words."""
        return [step["section"] for step in self.data(*objects)["steps"] if words in f"{step['message']} {step['remedy']}"]


@pytest.fixture
def planner(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Planner:
    return Planner(tmp_path / "objects.yaml", capsys)


def test_the_outage_of_a_plain_upgrade_names_local_services(planner: Planner) -> None:
    (outage,) = (step for step in planner.data(release(), PEER)["steps"] if step["name"] == "bgp-outage")
    assert "Local Service" in outage["message"]


def test_helm_runs_after_the_old_pods_have_lost_their_daemon_set(planner: Planner) -> None:
    (upgrade,) = planner.data(speakers("frr-k8s", by_helm=True), PEER, flags=("--context=edge",))["upgrades"]
    for steps, command, old in (("steps", "command", "frr-k8s"), ("rollback_steps", "rollback", "speaker")):
        lines = upgrade[steps]
        assert lines[0].endswith(f"instance=lb,app.kubernetes.io/component={old} --cascade=orphan")
        assert 0 < lines.index(" ".join(upgrade[command])) < lines.index(EACH_NODE)
        assert all("context=edge" in line for line in lines if not line.startswith("#"))


def test_each_block_is_chained_and_ends_where_the_user_must_act(planner: Planner) -> None:
    text = planner.text(speakers("frr-k8s", by_helm=True), PEER).partition("To roll back:")[2]
    blocks = [block.splitlines() for block in re.findall(r"(?m)(?:^  .*\n)+", text)]
    for *chained, last in blocks:
        assert all(line.endswith(" &&") for line in chained)
        assert not last.endswith("&&")
    (upgrade,) = (block for block in blocks if "helm upgrade" in block[-1])
    assert [line.split()[0] for line in upgrade] == ["make", "kubectl", "helm"]
    assert "#" not in text


def test_an_external_frr_k8s_loses_only_the_generated_configuration(planner: Planner) -> None:
    (upgrade,) = planner.data(release(EXTERNAL), PEER)["upgrades"]
    deletions = [line for line in upgrade["steps"] + upgrade["rollback_steps"] if " delete " in line]
    assert deletions[0].startswith("kubectl -n routing delete frrconfiguration.frrk8s.metallb.io metallb-$NODE")
    assert not any("frr-k8s" in line for line in deletions)


def test_argo_cd_is_kept_from_pruning_the_pods(planner: Planner) -> None:
    (upgrade,) = planner.data(argo({"chart": "metallb", "targetRevision": "0.16.1"}), PEER)["upgrades"]
    assert "Keep Argo CD from restoring" in upgrade["steps"][0]
    assert upgrade["steps"][2].endswith("component=frr-k8s app.kubernetes.io/instance-")


@pytest.mark.parametrize("objects", [[release()], [release(SIDECARS), PEER]], ids=["no peer", "sidecars"])
def test_without_sessions_of_frr_k8s_there_are_no_steps(planner: Planner, objects: list[Object]) -> None:
    (upgrade,) = planner.data(*objects)["upgrades"]
    assert upgrade["steps"] == upgrade["rollback_steps"] == []


@pytest.mark.parametrize(
    ("objects", "sections"),
    [
        ([release(EXTERNAL), *WITH_BFD], ["prerequisite"]),
        ([speakers("frr-k8s"), *WITH_BFD], ["during"]),
        ([release(EXTERNAL), PEER], []),
        ([release(), *WITH_BFD], []),
        ([speakers("frr"), *WITH_BFD], []),
    ],
)
def test_a_bfdd_that_stays_is_named(planner: Planner, objects: list[Object], sections: list[str]) -> None:
    assert planner.sections("ports 3784 and 4784", *objects) == sections


@pytest.mark.parametrize(
    ("installed", "sections"),
    [(release(), ["after"]), (speakers("frr-k8s"), ["after"]), (release(EXTERNAL), []), (release(SIDECARS), [])],
)
def test_only_the_crds_of_a_bundled_frr_k8s_are_to_be_deleted(planner: Planner, installed: Object, sections: list[str]) -> None:
    assert planner.sections("kubectl delete crd", installed) == sections


def test_a_namespace_from_a_file_is_quoted_in_the_command(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    daemon_set = speakers("frr-k8s")
    daemon_set["metadata"]["namespace"] = "a; b"
    assert "kubectl delete -n 'a; b' frrconfiguration" in Planner(tmp_path / "all.yaml", capsys).text(daemon_set, PEER)
