"""Starts the image in a throwaway Pod on each node, before Helm replaces a speaker."""

from __future__ import annotations

import json
import time
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from lbctl.migrate.installed import COMPONENTS
from lbctl.output.shell import pasteable
from tools.deploy import rollout, shell
from tools.deploy.cluster import Cluster, Document
from tools.deploy.shell import DeployError

LABEL: Final = "lb.metallb-py.io/image-trial"
TIMEOUT_S: Final = 300
INHERITED: Final = ("hostNetwork", "imagePullSecrets", "runtimeClassName")
"""The fields that a trial Pod copies from the chart's Pod. With its priority class too, it could evict a user's Pod."""
SECURITY_CONTEXT: Final = {
    "runAsNonRoot": True,
    "runAsUser": 65534,
    "allowPrivilegeEscalation": False,
    "readOnlyRootFilesystem": True,
    "capabilities": {"drop": ["ALL"]},
    "seccompProfile": {"type": "RuntimeDefault"},
}


def nodes_running(pods: Iterable[Document], image: str = "") -> set[str]:
    """Return the nodes with a ready speaker; if an image is named, only with that one."""
    names = set()
    for pod in pods:
        has_the_image = image in {"", pod["spec"]["containers"][0]["image"]}
        statuses = pod["status"].get("containerStatuses", ())
        if has_the_image and any(status["name"] == "speaker" and status["ready"] for status in statuses):
            names.add(pod["spec"]["nodeName"])
    return names


def run(cluster: Cluster, namespace: str, template: Document, image: str, nodes: Collection[str], pull_remedy: str) -> None:
    """Raise DeployError unless both daemons load on the nodes. `template` is the Pod spec that the chart renders."""
    unproven = sorted(set(nodes) - nodes_running(cluster.items("pods", "-n", namespace), image))
    if not unproven:
        return
    spec = _pod_spec(template, image, cluster.items("serviceaccounts,resourcequotas", "-n", namespace))
    metadata = {"generateName": "image-trial-", "labels": {LABEL: "true"}}
    pods = [{"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec | {"nodeName": node}} for node in unproven]
    try:
        names = shell.output(
            cluster.kubectl("create", "-n", namespace, "-f", "-", "-o", "jsonpath={.metadata.name} "),
            "cannot create the Pods that try the image",
            f"Allow one more Pod for each node in the namespace {namespace}. {_without_trial(unproven)}",
            timeout_s=shell.CHANGE_TIMEOUT_S,
            feed="\n".join(map(json.dumps, pods)).encode(),
        )
        _wait(cluster, namespace, dict(zip(names.split(), unproven, strict=True)), pull_remedy)
    finally:
        shell.attempt(cluster.kubectl("delete", "pods", "-n", namespace, "-l", LABEL, "--wait=false"))


def _pod_spec(template: Document, image: str, accounts_and_quotas: Sequence[Document]) -> Document:
    daemon = template["containers"][0]
    container = {
        "image": image,
        "imagePullPolicy": daemon.get("imagePullPolicy"),
        "securityContext": SECURITY_CONTEXT,
        "terminationMessagePolicy": "FallbackToLogsOnError",
    }
    spec: Document = {name: template[name] for name in INHERITED if name in template}
    for document in accounts_and_quotas:
        if document["kind"] == "ResourceQuota":  # It may require resources. Without them, the Pod also fits on a full node.
            container["resources"] = daemon["resources"]
        elif document["metadata"]["name"] == template["serviceAccountName"]:  # It may have the pull secrets.
            spec["serviceAccountName"] = template["serviceAccountName"]
    return spec | {
        "containers": [container | {"name": f"try-{name}", "args": [name, "--version"]} for name in COMPONENTS],
        "restartPolicy": "Never",
        "automountServiceAccountToken": False,
        "tolerations": [{"operator": "Exists"}],
        "terminationGracePeriodSeconds": 1,
    }


def _wait(cluster: Cluster, namespace: str, awaited: dict[str, str], pull_remedy: str) -> None:
    """Wait until the Pods have succeeded. `awaited` has the node of each."""
    deadline = time.monotonic() + TIMEOUT_S
    failing_since: dict[str, float] = {}
    while awaited:
        time.sleep(1)
        now = time.monotonic()
        if now >= deadline:
            raise DeployError(
                f"the image has not started on {', '.join(awaited.values())} within {TIMEOUT_S} s",
                f"{pasteable('kubectl get events -n {}', namespace)} says why.",
            )
        listed = cluster.items("pods", "-n", namespace, "-l", LABEL, shown=False)
        pods = [pod for pod in listed if pod["metadata"]["name"] in awaited]
        for pull in rollout.failed_pulls(pods, ""):
            if now - failing_since.setdefault(pull.pod, now) >= rollout.PULL_PATIENCE_S:
                raise DeployError(f"node {pull.node} cannot get the image: {pull.message}", pull_remedy)
        for pod in pods:
            if pod["status"]["phase"] == "Failed":
                raise _failure(pod)
            if pod["status"]["phase"] == "Succeeded":
                del awaited[pod["metadata"]["name"]]


def _without_trial(nodes: Iterable[str]) -> str:
    return f'To go on without that proof, add SKIP_TRIAL="{" ".join(nodes)}".'


def _failure(pod: Document) -> DeployError:
    node = pod["spec"]["nodeName"]
    if rejection := pod["status"].get("message"):
        remedy = f"Make room on that node. {_without_trial([node])}"
        return DeployError(f"node {node} rejects the Pod that tries the image: {rejection}", remedy)
    endings = [status["state"].get("terminated", {}) for status in pod["status"].get("containerStatuses", ())]
    worst: Document = max(endings, key=lambda ending: ending.get("exitCode", 0), default={})
    message = worst.get("message") or f"exit status {worst.get('exitCode')}"
    return DeployError(
        f"the image does not start on node {node}: {message.strip()}",
        "It is built from the working tree. Undo your changes there, or check out a release.",
    )
