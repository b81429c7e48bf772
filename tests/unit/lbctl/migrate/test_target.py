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
from tests.support.installs.switching import block_in
from tests.support.lbctl.gitops import resource

Object = dict[str, Any]
BASIC = "recommended.enabled=false"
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


def test_pasting_the_plan_delivers_the_image_and_then_upgrades_to_the_default_install() -> None:
    planned = upgrade({}, node("n1", "v1.29.9"), node("n2", "v1.30.0"))
    text = "\n".join(planned.block().lines()) + "\n"
    delivery, runnable = block_in(text).splitlines()
    assert delivery == "  make deploy IMAGE_ONLY=1 'NODES=n1 n2' &&"
    assert settings(shlex.split(runnable)) == []
    assert "NET_ADMIN" in text
    assert "17478" in text


@pytest.mark.parametrize(
    ("values", "kubelet", "reason"),
    [
        ({}, "v1.29.4", "the nodes run 1.29"),
        ({"speaker": {"memberlist": {"enabled": False}}}, "v1.31.4", "needs memberlist"),
        ({"speaker": {"wanConfig": True}}, "v1.31.4", "speaker.wanConfig"),
        ({"rbac": {"create": False}}, "v1.31.4", "rbac.create"),
        ({"recommended": {"enabled": False}}, "v1.31.4", "set recommended.enabled to false"),
    ],
)
def test_the_plan_says_why_it_gives_only_the_basic_install(values: Object, kubelet: str, reason: str) -> None:
    planned = upgrade(values, node("n1", kubelet))
    assert settings(planned.command) == [BASIC]
    assert any("basic install" in note and reason in note for note in planned.notes)


def test_the_basic_install_overrides_a_reused_value() -> None:
    prepared = {"recommended": {"enabled": True}}
    assert settings(upgrade(prepared, node("n1", "v1.29.4")).command) == [BASIC]


def test_every_form_has_the_key_of_a_subchart() -> None:
    assert settings(upgrade({}, node("n1", "v1.29.4"), subchart="lb").command) == [f"lb.{BASIC}"]


def test_the_advice_for_argo_cd_has_the_key_of_a_subchart() -> None:
    release = Release(Document("", {}), Tool.HELM, subchart="lb")
    planned = helm.upgrade(release, namespace="edge", repository="", switches=[], connection={})
    assert "add the value lb.naming: metallb" in " ".join(planned.notes)


def test_a_rollback_never_lacks_its_revision() -> None:
    assert upgrade({}).rollback[:4] == ["helm", "rollback", "lb", "REVISION"]


def test_later_plans_have_the_rollback_of_frr_k8s_and_none_of_a_parent_chart() -> None:
    revision = Release(Document("", {}), Tool.HELM, "lb", "edge", "metallb", "0.16.1", revision=3)
    rollback = "helm rollback lb 3 --namespace edge"
    assert helm.way_back(revision, [], {}) == [rollback]
    node_by_node = helm.way_back(revision, [{"kind": "BGPPeer"}], {})
    assert node_by_node[0].endswith("component=speaker --cascade=orphan")
    assert rollback in node_by_node
    revision.subchart = "metallb"
    assert not helm.way_back(revision, [], {})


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
