"""The switch of a MetalLB that was installed with kubectl, and its rollback. Pure.

manifests/ has MetalLB's object names, so applying it replaces the workloads, and the roles too. Unlike Helm, kubectl keeps no
earlier revision of those. So `lbctl migrate save` first writes them to a file, and the rollback applies that.
"""

from __future__ import annotations

import copy
import json
from collections.abc import Mapping, Sequence
from typing import Any, Final

from config.model import ObjectRef
from lbctl.documents.trees import Object, at, metadata_map, objects_at, reference
from lbctl.migrate.target import Target
from lbctl.options import DEFAULT_NAMESPACE
from lbctl.output.advice import words_for
from lbctl.output.shell import shell_text
from lbctl.platforms import Platform

LOCAL_IMAGE: Final = "localhost/metallb-py"
LAST_APPLIED: Final = "kubectl.kubernetes.io/last-applied-configuration"
_SET_BY_KUBERNETES: Final = (LAST_APPLIED, "deployment.kubernetes.io/revision", "deprecated.daemonset.template.generation")
METALLBS_ROLE: Final = ObjectRef("Role", DEFAULT_NAMESPACE, "pod-lister")
OUR_ROLE: Final = ObjectRef("Role", DEFAULT_NAMESPACE, "speaker")
"""The rollback deletes this Role last, so while it exists, the rollback is not finished."""
_METALLBS_LEFTOVERS: Final = ("configmap/frr-startup", "rolebinding/pod-lister", "role/pod-lister")
_WEBHOOKS: Final = "metallb-webhook-configuration"
_OUR_ROLES: Final = ("fast-failover", "fast-failover-all-services", "gateways", "status-reader", "reader", "network-asker")
_OUR_LOCAL_OBJECTS: Final = ("sa/status-reader", "sa/network-asker", "role/reader", "role/asker", "rolebinding/speaker")


def is_from_manifests(speakers: Object) -> bool:
    """Return whether a DaemonSet has the name of the one in manifests/, and comes from no chart."""
    is_from_chart = metadata_map(speakers, "labels").get("app.kubernetes.io/managed-by") == "Helm"
    return reference(speakers) == ObjectRef("DaemonSet", DEFAULT_NAMESPACE, "speaker") and not is_from_chart


def is_paused(speakers: Object) -> bool:
    """Return whether a DaemonSet leaves it to the user to replace its Pods."""
    return at(speakers, "spec.updateStrategy.type", "") == "OnDelete"


def switch(
    speakers: Object, tolerations: Sequence[Object], install: Target, repository: str, connection: Mapping[str, str]
) -> list[str]:
    """Return the commands that replace this DaemonSet's installation, and keep the controller's `tolerations`."""
    kubectl = _kubectl(connection)
    file = saved_file(speakers)
    folder = "manifests/" if install.is_default else "manifests/overlays/basic"
    commands: list[str] = [shell_text("lbctl migrate save {}", [file, *words_for("lbctl", connection)])]
    if LAST_APPLIED not in metadata_map(speakers, "annotations"):  # Without it, kubectl would remove none of MetalLB's fields.
        commands.append(shell_text("{} apply set-last-applied --create-annotation -f {}", kubectl, file))
    if repository:
        rename = f"s|{LOCAL_IMAGE}|{repository}|"
        commands.append(shell_text("kubectl kustomize {} | sed {} | {} apply -f -", folder, rename, kubectl))
    else:
        commands.append(shell_text("{} apply -k {}", kubectl, folder))
    if tolerations:
        path = "/spec/template/spec/tolerations/-"
        patch = json.dumps([{"op": "add", "path": path, "value": toleration} for toleration in tolerations])
        commands.append(shell_text("{} patch deployment/controller -n {} --type=json -p {}", kubectl, DEFAULT_NAMESPACE, patch))
    return commands


def finish(connection: Mapping[str, str]) -> list[str]:
    """Return the commands that clean up. The first fails unless the speakers are ours, because MetalLB's need their Role."""
    kubectl = _kubectl(connection)
    return [
        shell_text("{} get daemonset/speaker -n {} -o yaml | grep -q METALLB_BGP_STARTER", kubectl, DEFAULT_NAMESPACE),
        shell_text("{} rollout status daemonset/speaker -n {}", kubectl, DEFAULT_NAMESPACE),
        shell_text("{} delete --ignore-not-found -n {} {}", kubectl, DEFAULT_NAMESPACE, _METALLBS_LEFTOVERS),
        shell_text("{} apply -f manifests/components/asking/asker.yaml", kubectl),
    ]


def rollback(speakers: Object, platform: Platform, connection: Mapping[str, str]) -> list[str]:
    """Return the commands that restore the saved objects. Our speakers need their Role until the rollout has ended."""
    kubectl = _kubectl(connection)
    delete = shell_text("{} delete --ignore-not-found", kubectl)
    file = saved_file(speakers)
    cluster_roles = [f"{DEFAULT_NAMESPACE}:{name}" for name in _OUR_ROLES]
    commands: list[str] = [
        shell_text("{} apply -f {}", kubectl, file),
        # If MetalLB ran without webhooks, ours would stay, and reject every edit.
        shell_text(
            "if ! grep -q {} {}; then {} validatingwebhookconfiguration {}; fi", f"name: {_WEBHOOKS}", file, delete, _WEBHOOKS
        ),
        shell_text("{} clusterrolebinding,clusterrole {}", delete, cluster_roles),
    ]
    if platform.has_admission_policies:
        commands.append(
            shell_text("{} validatingadmissionpolicybinding,validatingadmissionpolicy metallb-fast-failover", delete)
        )
    if is_paused(speakers):
        return [*commands, "# Then delete the speaker Pods, one node at a time."]
    commands.append(shell_text("{} rollout status daemonset/speaker -n {}", kubectl, DEFAULT_NAMESPACE))
    commands.append(shell_text("{} -n {} {} role/{}", delete, DEFAULT_NAMESPACE, _OUR_LOCAL_OBJECTS, OUR_ROLE.name))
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


def _kubectl(connection: Mapping[str, str]) -> str:
    return shell_text("{}", ["kubectl", *words_for("kubectl", connection)])
