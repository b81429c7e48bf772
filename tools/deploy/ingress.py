"""Installs the bundled ingress-nginx, and upgrades it unless that would undo a user's change.

The *bundle* is the Kustomize folder BUNDLE. Each of its objects is compared in three versions: as the bundle wants it, as
`kubectl apply` last got it (an annotation records that), and as it is live in the cluster.

    the live object differs from what was last applied   the user has patched it            CUSTOMIZED
    what was last applied is another bundle of ours      we have installed it               OUTDATED
    what was last applied is no bundle of ours           the user has applied an overlay    CUSTOMIZED
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Any, Final

from config import yaml_text
from lbctl.output.shell import pasteable
from tools.deploy import shell, values
from tools.deploy.cluster import Cluster, Document, last_applied
from tools.deploy.shell import DeployError

BUNDLE: Final = "manifests/ingress-nginx"
NAMESPACE: Final = "ingress-nginx"
NAME: Final = "ingress-nginx-controller"
SERVICE: Final = f"{NAMESPACE}/{NAME}"
IMAGE: Final = "nginx-ingress-controller"
PULL_REMEDY: Final = f"The nodes must reach the registry that {BUNDLE}/20-controller.yaml names. Or name a mirror there."
CLASS_LABELS: Final = {"app.kubernetes.io/name": "ingress-nginx"}
"""The labels of the bundle's IngressClass. Other installations of ingress-nginx have more labels."""
KNOWN_DIGESTS: Final = frozenset({"a757d481c09c3979"})
"""The bundles that a cluster may have, for a clone without a record. A test checks that the current one is listed."""
MERGED_LISTS: Final = frozenset({"containers", "env", "ports"})
"""The lists that `kubectl apply` merges by name, keeping what others have added. It replaces the bundle's other lists."""
SETTINGS_KINDS: Final = frozenset({"Namespace", "Service", "ConfigMap"})
"""The kinds that users create or restore before they install the controller. They alone are no installation."""


class State(Enum):
    """What the cluster has of the bundle. The value says what happens to it."""

    MISSING = f"will be installed. It is retired upstream; {BUNDLE}/README.md has the risks"
    OUTDATED = "will be upgraded"
    CURRENT = "is up to date"
    CUSTOMIZED = f"is customized, and stays as it is. {pasteable('kubectl diff -k {}', BUNDLE)} compares it with the bundle"


@dataclass(frozen=True, slots=True)
class Comparison:
    """The result of compare(): the bundle's objects that are `missing` in the cluster, or `changed` there, and its `digest`."""

    state: State
    missing: Sequence[Document]
    changed: Sequence[Document]
    digest: str

    @property
    def to_apply(self) -> Sequence[Document]:
        """The objects that a deployment applies."""
        match self.state:
            case State.MISSING:
                return self.missing
            case State.OUTDATED:
                return [*self.missing, *self.changed]
            case _:
                return []

    @property
    def summary(self) -> str:
        """What a deployment will do."""
        sentence = f"ingress-nginx {self.state.value}"
        changed = [name_of(document) for document in self.changed]
        if not changed:
            return sentence
        if self.state is State.MISSING:
            return f"{sentence}. Your own objects stay as they are: {', '.join(changed)}"
        missing = [f"{name_of(document)} (missing)" for document in self.missing]
        return f"{sentence}: {', '.join(missing + changed)}"


def require_no_other(classes_and_services: Iterable[Document]) -> None:
    """Raise DeployError if the bundle would overwrite another installation of ingress-nginx."""
    for document in classes_and_services:
        kind = document["kind"]
        name = document["metadata"]["name"]
        labels = document["metadata"].get("labels") or {}
        is_foreign_class = (kind, name) == ("IngressClass", "nginx") and labels != CLASS_LABELS
        is_foreign_service = (kind, name) == ("Service", NAME) and "app.kubernetes.io/instance" in labels
        if is_foreign_class or is_foreign_service:
            raise DeployError(
                f"another ingress controller has the {kind} {name}",
                "Omit INGRESS. That controller's Service gets an external IP if its type is LoadBalancer.",
            )


def inspect(cluster: Cluster, last_digest: str) -> Comparison:
    """Compare the cluster with the bundle. `last_digest` identifies the bundle that this clone has last applied."""
    classes_and_services = cluster.items("ingressclasses,services", "-n", NAMESPACE)
    require_no_other(classes_and_services)
    bundle = shell.output(["kubectl", "kustomize", BUNDLE], f"cannot read {BUNDLE}", "Undo your changes there.")
    command = cluster.kubectl("get", "-k", BUNDLE, "--ignore-not-found", "-o", "json")
    printed = shell.output(command, "cannot read ingress-nginx", "Use an administrator's context.")
    listing = json.loads(printed) if printed else {"items": []}
    live = listing.get("items", [listing])  # A single object comes without a list.
    comparison = compare(list(yaml_text.load_all(bundle)), live, last_digest)
    if comparison.state is State.CUSTOMIZED and not is_installed(live):
        raise DeployError(
            "ingress-nginx is not installed, but the bundle would overwrite some of your objects",
            f"See {pasteable('kubectl diff -k {}', BUNDLE)}. Apply the bundle yourself, or omit INGRESS.",
        )
    return comparison


def is_installed(live: Iterable[Document]) -> bool:
    """Return whether the bundle's Service and ServiceAccount exist. An overlay may have replaced its DaemonSet."""
    kinds = {document["kind"] for document in live}
    return {"Service", "ServiceAccount"} <= kinds


def compare(bundle: Sequence[Document], live: Sequence[Document], last_digest: str) -> Comparison:
    """Compare the bundle with the `live` objects, and tell an outdated bundle from a customized installation."""
    live_by_name = {name_of(document): document for document in live}
    applied_by_name = {name: last_applied(document) for name, document in live_by_name.items()}
    missing = []
    applied_otherwise = []  # From an outdated bundle, or from the user's overlay.
    patched = []  # Edited in the cluster since it was applied.
    for wanted in bundle:
        name = name_of(wanted)
        current = live_by_name.get(name)
        if current is None:
            missing.append(wanted)
        elif wanted["kind"] == "Namespace":
            continue
        elif _is_from_backup(applied_by_name[name]) and _contains(current, wanted):
            applied_by_name[name] = wanted  # It was restored as the bundle has it, so the digest counts it as the bundle's.
        elif not _contains(current, applied_by_name[name]):
            patched.append(wanted)
        elif applied_by_name[name] != wanted:
            applied_otherwise.append(wanted)
    applied_a_known_bundle = digest(applied_by_name.values()) in {*KNOWN_DIGESTS, last_digest}
    has_overlay = bool(applied_otherwise) and not applied_a_known_bundle
    has_only_settings = all(document["kind"] in SETTINGS_KINDS for document in live)
    if has_only_settings:
        state = State.MISSING
    elif patched or has_overlay:
        state = State.CUSTOMIZED
    elif applied_otherwise:
        state = State.OUTDATED
    elif missing:
        state = State.MISSING
    else:
        state = State.CURRENT
    return Comparison(state, missing, [*applied_otherwise, *patched], digest(bundle))


def name_of(document: Document) -> str:
    """Return Kind/name."""
    return f"{document['kind']}/{document['metadata']['name']}"


def digest(documents: Iterable[Document]) -> str:
    """Return a hash that identifies a bundle. It leaves out the Namespace, which users create early for their Secrets."""
    counted = [document for document in documents if document and document.get("kind") != "Namespace"]
    texts = sorted(json.dumps(document, sort_keys=True) for document in counted)
    return hashlib.sha256("".join(texts).encode()).hexdigest()[:16]


def _is_from_backup(applied: Document) -> bool:
    """Return whether a last applied configuration is a whole saved object, as it is after a restore."""
    return "uid" in applied.get("metadata", {})


def _contains(live: Any, applied: Any, field: str = "") -> bool:
    """Return whether a live value still has every applied field. It may have more, such as the API server's defaults."""
    if isinstance(applied, dict):
        return all(_contains((live or {}).get(name), value, name) for name, value in applied.items())
    if field in MERGED_LISTS:
        by_name = {entry.get("name"): entry for entry in live or ()}
        return all(_contains(by_name.get(entry.get("name")), entry) for entry in applied)
    return bool(live == applied)


def apply(cluster: Cluster, documents: Iterable[Document]) -> None:
    """Apply objects of the bundle. Half an upgrade would look like a customization, so Ctrl-C waits."""
    file = values.write_json("ingress-nginx", {"apiVersion": "v1", "kind": "List", "items": list(documents)})
    shell.run_to_the_end(
        cluster.kubectl("apply", "-f", file), "ingress-nginx was rejected", "Correct what kubectl names, or omit INGRESS."
    )
