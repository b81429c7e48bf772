"""What the plan makes of who manages MetalLB, of the platform, and of a migration that has begun."""

import re

import pytest
import yaml

from lbctl.documents import Document
from lbctl.gitops.releases import Release, Tool
from lbctl.migrate import applied, manager, target
from lbctl.migrate.block import image_command
from lbctl.migrate.plan import Stated, plan
from lbctl.migrate.progress import Stage
from lbctl.migrate.steps import Section
from lbctl.platforms import Platform
from tests.support.installs.metallb_manifest import manifest
from tests.support.lbctl.gitops import resource
from tools.release.product import ROOT

METALLB = "quay.io/metallb/speaker:v0.16.2"
OURS = "localhost/metallb-py:v0.13.0"


def speakers(image=METALLB, **metadata):
    *_, daemon_set = yaml.safe_load_all(manifest(image))
    daemon_set["metadata"] |= metadata
    return daemon_set


def created_by(manager):
    return [{"manager": manager, "fieldsV1": {"f:spec": {"f:selector": {}}}}]


def node(labels=None, os_image="Debian", provider=""):
    document = resource("v1", "Node", "n1", spec={"providerID": provider}, status={"nodeInfo": {"osImage": os_image}})
    document["metadata"]["labels"] = labels or {}
    return document


def pod(name, image, on="n1", phase="Running"):
    spec = {"nodeName": on, "containers": [{"name": name.partition("-")[0], "image": image}]}
    return resource("v1", "Pod", name, spec=spec, status={"phase": phase})


def role(name):
    return resource("rbac.authorization.k8s.io/v1", "Role", name)


def planned(*objects, **stated):
    return plan([Document("", document) for document in objects], everything=True, stated=Stated(**stated))


@pytest.mark.parametrize(
    ("metadata", "section", "name"),
    [
        ({"labels": {"kustomize.toolkit.fluxcd.io/name": "infra"}}, Section.PREREQUISITE, "Flux"),
        ({"annotations": {"argocd.argoproj.io/tracking-id": "lb"}}, Section.PREREQUISITE, "Argo CD"),
        ({"labels": {"objectset.rio.cattle.io/hash": "0a1b"}}, Section.PREREQUISITE, "k3s"),
        ({"managedFields": created_by("terraform-provider-helm")}, Section.UNKNOWN, "terraform-provider-helm"),
        ({"ownerReferences": [{"kind": "Addon"}]}, Section.UNKNOWN, "Addon"),
    ],
)
def test_another_manager_is_named_until_it_is_accepted(metadata, section, name):
    (step,) = planned(speakers(**metadata)).steps
    assert step.section is section
    assert name in step.problem.message
    (step,) = planned(speakers(**metadata), accepted=frozenset({"manager"})).steps
    assert step.section is Section.ACCEPTED


def test_a_later_edit_makes_no_manager():
    edit = {"manager": "k9s", "fieldsV1": {"f:spec": {"f:template": {}}}}
    assert planned(speakers(managedFields=[*created_by("kubectl-client-side-apply"), edit])).steps == []


def test_manifests_on_microk8s_may_be_its_add_on():
    (step,) = planned(speakers(), node({"microk8s.io/cluster": "true"})).steps
    assert (step.section, step.name) == (Section.UNKNOWN, "manager")


@pytest.mark.parametrize("without_ssh", [node(os_image="Talos (v1.11.0)"), node({"node.openshift.io/os_id": "rhcos"})])
def test_nodes_without_ssh_need_a_registry(without_ssh):
    assert [step.name for step in planned(speakers(), without_ssh).steps] == ["registry"]
    assert planned(speakers(), without_ssh, repository="example.org/metallb-py").steps == []
    assert image_command([without_ssh], {}) == []


def test_kind_loads_the_image_itself():
    assert image_command([node(provider="kind://docker/kind/n1")], {}) == ["make", "deploy", "IMAGE_ONLY=1"]


@pytest.mark.parametrize("tag", ["v1.17.6", "v1.19.1"])
def test_cilium_in_place_of_kube_proxy_gets_the_default_install(tag):
    migration = planned(speakers(), node(), {"kind": "PodList"}, pod("cilium-x7k2p", f"quay.io/cilium/cilium:{tag}"))
    install = target.choose({}, migration.platform)
    assert applied.switch(migration.applied, [], install, "", {})[-1].endswith("manifests/")
    assert "Only fast failover" in " ".join(install.notes())


@pytest.mark.parametrize(
    ("objects", "message", "first_commands"),
    [
        ([speakers(OURS), pod("speaker-b", METALLB, on="n2")], "migration is not finished: MetalLB still runs on n2", ["make"]),
        ([speakers(OURS), pod("controller-a", METALLB)], "migration is not finished: MetalLB still runs on n1", ["make"]),
        ([speakers(), pod("speaker-b", OURS, on="n2")], "rollback is not finished: metallb-py still runs on n2", []),
        ([speakers(), role("speaker")], "rollback is not finished: metallb-py's permissions are left", []),
    ],
)
def test_a_migration_that_has_begun_in_either_direction_is_not_ready(objects, message, first_commands):
    migration = planned(*objects)
    (step,) = migration.steps
    assert step.section is Section.PREREQUISITE
    assert message in step.problem.message
    assert migration.progress.block(["make"], [], {}).commands[:1] == first_commands


def test_the_last_step_deletes_metallbs_role_only_when_its_pods_are_gone():
    def commands(*pods):
        return " ".join(planned(speakers(OURS), *pods).progress.block([], [], {}).commands)

    assert "role/pod-lister" in commands()
    assert "role/pod-lister" not in commands(pod("speaker-b", METALLB))


def test_the_rollback_of_paused_speakers_leaves_them_their_role():
    paused = speakers(OURS)
    paused["spec"]["updateStrategy"] = {"type": "OnDelete"}
    assert "role/speaker" not in " ".join(applied.rollback(paused, Platform(), {}))


def test_a_migration_that_has_ended_has_no_steps():
    evicted = pod("controller-a", METALLB, phase="Failed")
    assert planned(speakers(OURS), pod("speaker-a", OURS), evicted).steps == []


def test_a_pending_pod_is_an_unfinished_migration_only_where_metallb_ran():
    objects = [speakers(OURS), pod("speaker-a", OURS, phase="Pending")]
    assert planned(*objects).progress.stage is Stage.SWITCHED
    assert planned(*objects, role("pod-lister")).progress.stage is Stage.SWITCHING


@pytest.mark.parametrize(("finalizers", "is_managed"), [({}, False), ({"finalizers": ["on-helm-chart-remove"]}, True)])
def test_a_helm_chart_is_disowned_only_without_its_finalizer(finalizers, is_managed):
    helm_chart = resource("helm.cattle.io/v1", "HelmChart", "metallb")
    helm_chart["metadata"] |= {"annotations": {manager.UNMANAGED: "true"}} | finalizers
    release = Release(Document("", {}), Tool.HELM, "metallb", "metallb-system")
    assert bool(manager.helm_chart_of(release, [helm_chart])) == is_managed


def test_helm_charts_that_may_not_be_listed_leave_the_manager_unknown():
    (step,) = planned(speakers(), manager.UNREAD_HELM_CHARTS).steps
    assert (step.section, step.name) == (Section.UNKNOWN, "manager")


def test_the_rollback_deletes_every_further_binding_of_the_shared_service_accounts():
    deleted = re.split("[ /]", " ".join(applied.rollback(speakers(), Platform(), {})))
    restored = {document["metadata"]["name"] for document in yaml.safe_load_all(manifest(METALLB)) if "roleRef" in document}
    files = [*ROOT.glob("manifests/base/*.yaml"), *ROOT.glob("manifests/components/*/*.yaml")]
    for document in (document for file in files for document in yaml.safe_load_all(file.read_text())):
        if {"controller", "speaker"} & {subject["name"] for subject in document.get("subjects", ())}:
            assert document["metadata"]["name"] in {*deleted, *restored}
