"""A shell runs what `lbctl migrate plan` prints, with real kubectl and Helm. No Pod runs, so `make` delivers no image."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from lab.apiserver.server import serving
from lab.cluster import binaries
from lab.cluster.relay import Listen
from lab.runtime.processes import GO_ENV
from tests.integration.release.helm import NAMESPACE, template
from tests.support.installs import metallb_manifest, switching
from tests.support.installs.metallb_chart import stand_in
from tests.support.installs.switching import (
    HELM_CHART,
    TOLERATION,
    block_in,
    controller_runs_jobs,
    helm_chart,
    helm_chart_crd,
    rollback_in,
)
from tests.support.marks import long
from tests.support.ports import free_port
from tests.support.programs import skip_if_missing
from tools.release.product import ROOT, product

pytestmark = pytest.mark.needs("zsh")
IMAGE = "localhost/metallb:v0.16.2"
PLAN = "lbctl migrate plan --metallb-version 0.16.2"
POOL = """
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {name: lan, namespace: metallb-system}
spec: {addresses: [192.0.2.0/28]}
"""


class Shell:
    """A user's shell in a clone."""

    def __init__(self, folder: Path, programs: Path, kubeconfig: Path) -> None:
        self.folder = folder
        for name in ("charts", "manifests"):
            (folder / name).symlink_to(ROOT / name)
        self.add_program("make", "true")
        self.add_program("lbctl", f'exec {sys.executable} -m lbctl "$@"')
        path = f"{folder}:{programs}:/usr/bin:/bin"
        self._environment = {"PATH": path, "HOME": str(folder), "KUBECONFIG": str(kubeconfig)} | GO_ENV

    def add_program(self, name: str, script: str) -> None:
        (self.folder / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.folder / name).chmod(0o755)

    def run(self, lines: str, status: int = 0, stdin: str = "") -> str:
        done = subprocess.run(
            ["sh", "-c", lines],
            cwd=self.folder,
            env=self._environment,
            input=stdin,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout

    def paste(self, lines: str, prompt: str = "zsh", *, succeeds: bool = True) -> str:
        return switching.paste(lines, prompt, self.folder, self._environment, succeeds=succeeds)

    def patch_in_toleration(self, name: str) -> None:
        patch = json.dumps({"spec": {"template": {"spec": {"tolerations": [TOLERATION]}}}})
        self.run(f"kubectl patch deployment {name} -n {NAMESPACE} -p '{patch}'")

    def report_rollout(self) -> None:
        """Do the DaemonSet controller's part, for all generations to come."""
        status = {"observedGeneration": 99}
        self.run(f"kubectl patch daemonset speaker -n {NAMESPACE} --subresource=status -p '{json.dumps({'status': status})}'")

    def get(self, what: str) -> dict[str, Any]:
        return json.loads(self.run(f"kubectl get -n {NAMESPACE} {what} -o json"))

    def speaker(self) -> dict[str, Any]:
        (daemon_set,) = self.get("daemonsets")["items"]
        return daemon_set["spec"]["template"]["spec"]["containers"][0]

    def specs(self) -> dict[str, Any]:
        """Return the workloads, and everything that grants or limits a permission."""
        kinds = "daemonsets,deployments,roles,rolebindings,clusterroles,clusterrolebindings,validatingadmissionpolicies"
        kinds += ",validatingwebhookconfigurations"
        specs = {}
        for item in self.get(kinds)["items"]:
            name = f"{item['kind']} {item['metadata']['name']}"
            specs[name] = [item.get(key) for key in ("spec", "rules", "subjects", "webhooks")]
        return specs

    def create_pool(self) -> None:
        self.run("kubectl wait --for=condition=Established crd --all && kubectl create -f -", stdin=POOL)

    def install_chart(self, defaults: str = "") -> None:
        chart = stand_in(self.folder)
        with (chart / "values.yaml").open("a") as values:
            values.write(defaults)
        self.run(f"helm install metallb {chart} -n {NAMESPACE} --create-namespace --set standInImage={IMAGE}")


@pytest.fixture
async def shell(tmp_path: Path) -> AsyncIterator[Shell]:
    with skip_if_missing():
        programs = await asyncio.to_thread(binaries.install)
    async with serving([Listen("127.0.0.1", free_port())], tmp_path / "api") as server:
        yield Shell(tmp_path, programs, server.kubeconfig)


@pytest.mark.parametrize(
    ("verb", "prompt"),
    [("apply", "zsh"), pytest.param("apply --server-side", "bash", marks=long), pytest.param("create", "bash", marks=long)],
)
async def test_manifests_switch_to_the_recommended_install_and_back_exactly(shell: Shell, verb: str, prompt: str) -> None:
    shell.run(f"kubectl {verb} -f -", stdin=metallb_manifest.manifest(IMAGE))
    shell.report_rollout()
    metallbs = shell.specs()
    plan = shell.run(PLAN)

    shell.add_program("make", "false")
    shell.paste(block_in(plan), prompt, succeeds=False)
    assert shell.specs() == metallbs

    shell.add_program("make", "true")
    for _ in range(2):
        shell.paste(block_in(plan), prompt)
    assert {"--fast-failover", "--traffic-steering"} <= set(shell.speaker()["args"])
    switched = shell.specs()
    later_plan = shell.run(PLAN)
    assert "Nothing to migrate" in later_plan
    assert rollback_in(later_plan) == rollback_in(plan)
    for _ in range(2):
        shell.paste(block_in(later_plan), prompt)
    assert "Role pod-lister" not in shell.specs()

    for _ in range(2):
        shell.paste(rollback_in(plan), prompt)
        assert shell.specs() == metallbs
    shell.paste(block_in(later_plan), prompt, succeeds=False)
    assert shell.specs() == metallbs

    shell.run(block_in(shell.run(f"{PLAN} --image-repository registry.example.org/lb/metallb-py")))
    assert shell.speaker()["image"].startswith("registry.example.org/lb/metallb-py:")

    shell.run(f"kubectl delete daemonset,deployment -n {NAMESPACE} --all && kubectl apply -k manifests/")
    assert shell.specs() == switched


async def test_a_rollback_restores_metallbs_webhooks(shell: Shell) -> None:
    webhook = {"name": "ipaddresspoolvalidationwebhook.metallb.io", "sideEffects": "None", "admissionReviewVersions": ["v1"]}
    webhook["clientConfig"] = {"service": {"name": "metallb-webhook-service", "namespace": NAMESPACE, "path": "/pool"}}
    configuration = {"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration"}
    configuration |= {"metadata": {"name": "metallb-webhook-configuration"}, "webhooks": [webhook]}
    shell.run("kubectl apply -f -", stdin=metallb_manifest.manifest(IMAGE))
    shell.run("kubectl apply -f -", stdin=json.dumps(configuration))
    shell.report_rollout()
    metallbs = shell.specs()
    plan = shell.run(PLAN)
    shell.paste(block_in(plan), "bash")
    shell.paste(rollback_in(plan), "bash")
    assert shell.specs() == metallbs


async def test_a_rollback_stops_without_its_file_and_the_plan_finishes_an_interrupted_one(shell: Shell) -> None:
    shell.run("kubectl apply -f -", stdin=metallb_manifest.manifest(IMAGE))
    shell.patch_in_toleration("controller")
    shell.report_rollout()
    metallbs = shell.specs()
    plan = shell.run(PLAN)
    for _ in range(2):
        shell.paste(block_in(plan), "bash")
        assert shell.get("deployment/controller")["spec"]["template"]["spec"]["tolerations"].count(TOLERATION) == 1
    switched = shell.specs()

    (saved,) = shell.folder.glob("metallb-rollback-*")
    elsewhere = saved.rename(shell.folder / "elsewhere.yaml")
    shell.paste(rollback_in(plan), "bash", succeeds=False)
    assert shell.specs() == switched

    elsewhere.rename(saved)
    shell.run(f"kubectl apply -f {saved}")
    plan = shell.run(PLAN, 1)
    assert "the rollback is not finished" in plan
    shell.paste(block_in(plan), "bash")
    assert shell.specs() == metallbs


@pytest.mark.parametrize("helm", [3, 4])
async def test_a_helm_chart_is_disowned_and_the_rollback_can_be_repeated(shell: Shell, helm: int) -> None:
    """The job of k3s installs with Helm 4, whichever the user has."""
    shell.install_chart()
    if helm == 3:
        with skip_if_missing():
            (shell.folder / "helm").symlink_to(binaries.oldest_helm())
    shell.run("kubectl create -f -", stdin=helm_chart_crd())
    shell.create_pool()
    shell.run("kubectl create -f -", stdin=helm_chart())
    plan = shell.run(PLAN)

    for _ in range(2):
        shell.paste(block_in(plan))
    assert not controller_runs_jobs(shell.get(HELM_CHART))
    assert "finalizers" not in shell.get(HELM_CHART)["metadata"]
    later_plan = shell.run(PLAN)
    if helm == 4:  # A field of MetalLB's chart now has another manager.
        shell.run(f"kubectl set image daemonset/metallb-speaker -n {NAMESPACE} speaker=localhost/metallb-py:other")
    for printed, prompt in ((plan, "zsh"), (later_plan, "bash")):
        shell.paste(rollback_in(printed), prompt)
        assert shell.speaker()["image"] == IMAGE
    if helm == 3:  # A colleague with Helm 4 rolls back the next attempt.
        metallbs = shell.specs()
        shell.paste(block_in(plan))
        (shell.folder / "helm").unlink()
        shell.paste(rollback_in(plan))
        assert shell.specs() == metallbs

    shell.run(block_in(shell.run(PLAN)))
    assert shell.speaker()["image"] == product().image
    shell.run(f"kubectl annotate {HELM_CHART} helmcharts.helm.cattle.io/unmanaged-")
    assert "still names MetalLB's chart" in shell.run(PLAN, 1)

    shell.run(f"helm uninstall metallb -n {NAMESPACE}")
    assert shell.get("ipaddresspools")["items"]


async def test_the_upgrade_waits_until_a_patched_toleration_is_in_the_values(shell: Shell) -> None:
    shell.install_chart()
    shell.patch_in_toleration("metallb-controller")
    plan = shell.run(PLAN, 1)
    assert "[tolerations]" in plan
    assert "helm upgrade" not in plan

    values = json.dumps({"controller": {"tolerations": [TOLERATION]}})
    shell.run(f"helm upgrade metallb ./metallb -n {NAMESPACE} --reuse-values -f -", stdin=values)
    shell.paste(block_in(shell.run(PLAN)))
    assert TOLERATION in shell.get("deployment/metallb-controller")["spec"]["template"]["spec"]["tolerations"]


async def test_a_stalled_upgrade_gets_the_image_and_metallbs_revision(shell: Shell) -> None:
    shell.install_chart()
    upgrade = block_in(shell.run(PLAN))
    for _ in range(2):
        shell.run(upgrade)
    (daemon_set,) = shell.get("daemonsets")["items"]
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "speaker-n1", "namespace": NAMESPACE}}
    pod["spec"] = daemon_set["spec"]["template"]["spec"] | {"nodeName": "n1"}
    shell.run("kubectl create -f -", stdin=yaml.safe_dump(pod))

    plan = shell.run(PLAN, 1)
    assert "the migration is not finished: Pod speaker-n1 has not started" in plan
    assert block_in(plan).startswith("  make deploy IMAGE_ONLY=1 ")
    shell.run(rollback_in(plan))
    assert shell.speaker()["image"] == IMAGE


async def test_dropping_the_defaults_of_metallbs_chart_names_each_change_and_its_value(shell: Shell) -> None:
    shell.install_chart("  frr: {enabled: true}\nprometheus: {metricsPort: 7472}\n")
    shell.run(block_in(shell.run(PLAN)))
    finish = f"helm upgrade metallb charts/metallb-py -n {NAMESPACE} --reset-values --dry-run=server --hide-secret"
    values = ["prometheus.metricsPort=7472", "speaker.frr.enabled=true", "crds.validationFailurePolicy=Fail"]

    notes = shell.run(finish)
    assert [value for value in values if f"({value})" not in notes] == []
    assert "came from MetalLB" not in shell.run(f"{finish} --set {','.join(values)}")


async def test_the_first_upgrade_that_finds_no_pod_of_metallb_drops_its_permissions(shell: Shell) -> None:
    def create_speaker(name: str) -> None:
        (daemon_set,) = shell.get("daemonsets")["items"]
        pod = {"apiVersion": "v1", "kind": "Pod"} | daemon_set["spec"]["template"]
        pod["metadata"] |= {"name": name, "namespace": NAMESPACE}
        shell.run("kubectl create -f -", stdin=yaml.safe_dump(pod))

    def upgrade_keeps_permissions(flags: str = "") -> bool:
        shell.run(f"helm upgrade metallb charts/metallb-py -n {NAMESPACE} --reuse-values {flags}")
        subjects = shell.get("rolebinding/metallb-pod-lister")["subjects"]
        return "metallb-controller" in {subject["name"] for subject in subjects}

    shell.install_chart()
    create_speaker("metallbs")
    assert upgrade_keeps_permissions()
    create_speaker("ours")
    assert upgrade_keeps_permissions("--set migration.keepRBAC=false")
    shell.run(f"kubectl delete pod metallbs -n {NAMESPACE}")
    assert not upgrade_keeps_permissions("--set migration.keepRBAC=true")
    assert "For MetalLB's Pods" not in shell.run(f"helm get manifest metallb -n {NAMESPACE}")


def test_without_lookup_a_value_drops_metallbs_permissions() -> None:
    assert "For MetalLB's Pods" in template("naming: metallb")
    assert "For MetalLB's Pods" not in template("{naming: metallb, migration: {keepRBAC: false}}")
