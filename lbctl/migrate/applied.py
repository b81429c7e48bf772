"""The switch of a MetalLB that was installed with kubectl, and its rollback. Pure.

manifests/ has MetalLB's object names, so applying it replaces the workloads, and the roles too. Unlike Helm, kubectl keeps no
earlier revision of those. So `lbctl migrate save` first writes them to a file, and the rollback applies that.
"""

from __future__ import annotations

import copy
from collections.abc import Mapping, Sequence
from typing import Any, Final

from lbctl.documents.trees import at, metadata_map, objects_at
from lbctl.migrate.block import Block
from lbctl.migrate.steps import GUIDE
from lbctl.migrate.target import Target
from lbctl.options import DEFAULT_NAMESPACE
from lbctl.output.advice import words_for
from lbctl.output.shell import shell_text
from lbctl.platforms import Platform

Object = Mapping[str, Any]
LOCAL_IMAGE: Final = "localhost/metallb-py"
LAST_APPLIED: Final = "kubectl.kubernetes.io/last-applied-configuration"
_SET_BY_KUBERNETES: Final = (LAST_APPLIED, "deployment.kubernetes.io/revision", "deprecated.daemonset.template.generation")
_OUR_CLUSTER_ROLES: Final = ("fast-failover", "fast-failover-all-services", "gateways", "status-reader", "reader")
_OUR_LOCAL_OBJECTS: Final = ("rolebinding/speaker", "role/speaker", "role/reader", "serviceaccount/status-reader")


def switch(
    speakers: Object, install: Target, repository: str, image_command: Sequence[str], connection: Mapping[str, str]
) -> Block:
    """Return the commands that replace this DaemonSet's installation. `repository` is set if a registry has the image."""
    kubectl = _kubectl(connection)
    file = saved_file(speakers)
    folder = _kustomization(install)
    commands: list[str] = []
    if image_command:
        commands.append(shell_text("{}", list(image_command)))
    commands.append(shell_text("lbctl migrate save {}", [file, *words_for("lbctl", connection)]))
    if LAST_APPLIED not in metadata_map(speakers, "annotations"):  # Without it, kubectl would remove none of MetalLB's fields.
        commands.append(shell_text("{} apply set-last-applied --create-annotation -f {}", kubectl, file))
    if repository:
        rename = f"s|{LOCAL_IMAGE}|{repository}|"
        commands.append(shell_text("kubectl kustomize {} | sed {} | {} apply -f -", folder, rename, kubectl))
    else:
        commands.append(shell_text("{} apply -k {}", kubectl, folder))
    notes = list(install.notes())
    if not install.is_strict:
        notes.append("For that form, run this plan with --strict-network.")
    notes += [
        f"If you have patches in a kustomization of your own, base it on {folder}, and apply it in the last line.",
        "The webhooks get the failurePolicy Ignore, so they admit resources while the controller is down.",
        f"Afterwards, lbctl status --wait follows the rollout. Keep {file} for the rollback.",
        f"The last step is in {GUIDE}#finish-with-manifests.",
    ]
    heading = "Switch from manifests, to run in the clone:"
    return Block(heading, notes, commands, rollback(speakers, install.platform, connection))


def rollback(speakers: Object, platform: Platform, connection: Mapping[str, str]) -> list[str]:
    """Return the commands that restore the saved objects. Our speakers need their Role until the rollout has ended."""
    kubectl = _kubectl(connection)
    delete = shell_text("{} delete --ignore-not-found", kubectl)
    cluster_roles = [f"{DEFAULT_NAMESPACE}:{name}" for name in _OUR_CLUSTER_ROLES]
    commands: list[str] = [
        shell_text("{} apply -f {}", kubectl, saved_file(speakers)),
        shell_text("{} clusterrolebinding,clusterrole {}", delete, cluster_roles),
        shell_text("{} rollout status daemonset/speaker -n {}", kubectl, DEFAULT_NAMESPACE),
        shell_text("{} -n {} {}", delete, DEFAULT_NAMESPACE, _OUR_LOCAL_OBJECTS),
    ]
    if platform.has_admission_policies:
        commands.append(
            shell_text("{} validatingadmissionpolicybinding,validatingadmissionpolicy metallb-fast-failover", delete)
        )
    return commands


def as_manifest(live: Object) -> dict[str, Any]:
    """Return an object without what the API server and the controllers maintain, so that it can be applied again."""
    manifest = {key: copy.deepcopy(value) for key, value in live.items() if key != "status"}
    metadata = {key: value for key, value in manifest["metadata"].items() if key in {"name", "namespace", "labels"}}
    annotations = {key: value for key, value in metadata_map(live, "annotations").items() if key not in _SET_BY_KUBERNETES}
    if annotations:
        metadata["annotations"] = annotations
    manifest["metadata"] = metadata
    for webhook in [*objects_at(manifest, "webhooks"), at(manifest, "spec.conversion.webhook", dict[str, Any]())]:
        at(webhook, "clientConfig", dict[str, Any]()).pop("caBundle", None)
    if manifest["kind"] == "Service":
        manifest["spec"].pop("clusterIP", None)
        manifest["spec"].pop("clusterIPs", None)
    return manifest


def saved_file(speakers: Object) -> str:
    """Return a name that differs between clusters, and stays the same during the migration."""
    return f"metallb-rollback-{at(speakers, 'metadata.uid', '')[:8]}.yaml"


def _kustomization(install: Target) -> str:
    if install.is_recommended:
        return "manifests/overlays/recommended-strict" if install.is_strict else "manifests/overlays/recommended"
    return "manifests/overlays/basic-strict" if install.is_strict else "manifests/"


def _kubectl(connection: Mapping[str, str]) -> str:
    return shell_text("{}", ["kubectl", *words_for("kubectl", connection)])
