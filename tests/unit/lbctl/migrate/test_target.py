"""The install that the plan's upgrade leads to. tests/cluster/test_migration.py runs its commands."""

from __future__ import annotations

import shlex
from itertools import pairwise
from typing import Any

import pytest

from lbctl.documents import Document
from lbctl.gitops.releases import Release, Tool
from lbctl.migrate import helm
from lbctl.migrate.plan import plan
from tests.support.lbctl.gitops import resource

Object = dict[str, Any]
RECOMMENDED = "recommended.enabled=true"
STRICT = "strictNetwork.enabled=true"
IN_RELEASE = {"meta.helm.sh/release-name": "lb"}


def node(name: str, kubelet: str = "v1.31.4+k3s1", system: str = "linux") -> Object:
    info = {"kubeletVersion": kubelet, "operatingSystem": system}
    return {"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}, "status": {"nodeInfo": info}}


def upgrade(values: Object, *nodes: Object, subchart: str = "", repository: str = "", **connection: str) -> helm.Upgrade:
    release = Release(Document("", {}), Tool.HELM, "lb", "edge", "metallb", subchart=subchart, values=values)
    flags = {f"--{flag}": value for flag, value in connection.items()}
    return helm.upgrade(release, namespace="edge", repository=repository, switches=[], connection=flags, nodes=nodes)


def settings(command: list[str]) -> list[str]:
    return [word for flag, word in pairwise(command) if flag == "--set"]


def test_pasting_the_plan_delivers_the_image_and_then_upgrades_to_the_recommended_install() -> None:
    planned = upgrade({}, node("n1", "v1.29.9"), node("n2", "v1.30.0"))
    _, *lines = planned.lines()
    delivery, runnable = (line for line in lines if not line.startswith("#"))
    assert delivery == "make deploy IMAGE_ONLY=1 'NODES=n1 n2' &&"
    assert settings(shlex.split(runnable)) == [RECOMMENDED]
    before_it = " ".join(lines[: lines.index(runnable)])
    assert "NET_ADMIN" in before_it
    assert "foreign source IP" in before_it
    assert settings(planned.strict_command) == [RECOMMENDED, STRICT]
    assert settings(planned.basic_command) == []


@pytest.mark.parametrize(
    ("values", "kubelet", "reason"),
    [
        ({}, "v1.29.4", "the nodes run 1.29"),
        ({"speaker": {"memberlist": {"enabled": False}}}, "v1.31.4", "needs memberlist"),
        ({"speaker": {"wanConfig": True}}, "v1.31.4", "speaker.wanConfig"),
        ({"recommended": {"enabled": False}}, "v1.31.4", "set recommended.enabled to false"),
    ],
)
def test_the_plan_says_why_it_gives_only_the_basic_install(values: Object, kubelet: str, reason: str) -> None:
    planned = upgrade(values, node("n1", kubelet))
    assert settings(planned.command) == []
    assert settings(planned.strict_command) == [STRICT]
    assert not planned.basic_command
    assert any("basic install" in note and reason in note for note in planned.notes)


def test_the_basic_install_overrides_a_reused_value() -> None:
    prepared = {"recommended": {"enabled": True}}
    assert settings(upgrade(prepared, node("n1")).basic_command) == ["recommended.enabled=false"]
    assert settings(upgrade(prepared, node("n1", "v1.29.4")).command) == ["recommended.enabled=false"]


def test_values_for_a_strict_network_get_no_warning() -> None:
    planned = upgrade({"strictNetwork": {"enabled": True}})
    assert not planned.strict_command
    assert "WARNING" not in " ".join(planned.notes)


def test_every_form_has_the_key_of_a_subchart() -> None:
    assert settings(upgrade({}, subchart="lb").strict_command) == [f"lb.{RECOMMENDED}", f"lb.{STRICT}"]


def test_without_a_registry_the_image_goes_to_the_linux_nodes_of_the_same_context() -> None:
    nodes = (node("n1"), node("n2"), node("w1", system="windows"))
    assert upgrade({}, *nodes, context="a$b").image_command == ["make", "deploy", "IMAGE_ONLY=1", "NODES=n1 n2", "CONTEXT=a$$b"]
    assert not upgrade({}, *nodes, repository="example.org/metallb-py").image_command


@pytest.mark.parametrize(("annotations", "blocks"), [({}, True), (IN_RELEASE, False)])
def test_a_secret_that_helm_would_not_adopt_is_a_prerequisite(annotations: Object, *, blocks: bool) -> None:
    container = {"name": "speaker", "image": "quay.io/metallb/speaker:v0.14.3"}
    speakers = resource("apps/v1", "DaemonSet", "lb-speaker", spec={"template": {"spec": {"containers": [container]}}})
    speakers["metadata"] |= {"labels": {"app.kubernetes.io/managed-by": "Helm"}, "annotations": IN_RELEASE}
    secret = resource("v1", "Secret", helm.WEBHOOK_SECRET)
    secret["metadata"]["annotations"] = annotations
    steps = plan([Document("", speakers), Document("", secret)], everything=True).steps
    assert any("kubectl delete secret metallb-webhook-cert" in step.problem.remedy for step in steps) == blocks


@pytest.mark.parametrize(("version", "blocks"), [("0.14.3", True), ("0.14.4", False), ("0.16.1", False)])
def test_a_recreated_secret_of_metallbs_own_chart_is_no_prerequisite(version: str, *, blocks: bool) -> None:
    secret = resource("v1", "Secret", helm.WEBHOOK_SECRET)
    release = Release(Document("", {}), Tool.HELM, "lb", secret["metadata"]["namespace"], "metallb", version)
    assert bool(list(helm.leftover_secret([secret], release))) == blocks
