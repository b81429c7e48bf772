"""Recognizes legacy MetalLB configuration, that of other load balancers, and Helm values, and suggests replacements. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import PurePath
from typing import Any, Final

from config.compile import STRUCTS
from config.problem import Finding, Severity
from lbctl.documents import Document
from lbctl.documents.trees import at, is_well_formed
from lbctl.gitops.folders import KUSTOMIZATIONS
from lbctl.migrate import kube_vip
from lbctl.migrate.convert import converted, product
from lbctl.migrate.writing import as_yaml
from lbctl.options import DEFAULT_NAMESPACE
from lbctl.output.shell import as_operand, shell_text

FOREIGN: Final = "foreign"
OTHER_VALUES: Final = Finding(
    "",
    "helm-values",
    "these do not look like values of MetalLB's chart",
    "check the rendered chart: helm template … | lbctl check -",
)
NO_OBJECT: Final = Finding("", "type", "is not a Kubernetes object", "add apiVersion, kind, metadata and spec")
KUBESPRAY: Final = Finding(
    "",
    "type",
    "has Kubespray's variables, which lbctl does not read",
    "check the resources that Kubespray has made from them: `lbctl migrate plan`",
)
_KUBESPRAY_VARIABLES: Final = ("metallb_enabled", "metallb_config", "metallb_ip_range")
SUGGESTED_KINDS: Final = frozenset({"IPAddressPool", "L2Advertisement", "BGPAdvertisement"})
"""The kinds that may be shown as suggestions; others may contain a password."""
ADDRESS_POOL_SPLIT: Final = "AddressPool became IPAddressPool, and spec.protocol became a separate advertisement"
LEGACY_FORMAT: Final = "is MetalLB's configuration format from before 0.13, which is no longer read"


def finding(source: Document, *, alone: bool) -> Finding | None:
    """Return the finding for a document that the daemons do not read, if any.

    `alone` means that the files contain no resource that they do read; a foreign one is then an error.
    """
    file = source.file
    document = source.value
    owner = product(document) if is_well_formed(document) else ""
    if owner:
        return _of_other_product(document, owner, file, alone=alone)
    if document.get("kind") and document.get("apiVersion"):
        return None
    meant_for_us = source.named or at(document, "kind", "") in STRUCTS or at(document, "apiVersion", "").startswith("metallb")
    if not meant_for_us or PurePath(file).name in {"Chart.yaml", *KUSTOMIZATIONS}:
        return None
    if any(name in document for name in _KUBESPRAY_VARIABLES):
        return KUBESPRAY
    return OTHER_VALUES if PurePath(file).name.startswith("values") else NO_OBJECT


def _of_other_product(document: Mapping[str, Any], owner: str, file: str, *, alone: bool) -> Finding | None:
    holders = kube_vip.control_planes(document)
    if holders and all(map(kube_vip.serves_only_control_plane, holders)):
        return None
    is_legacy = owner == "MetalLB"
    if document.get("kind") == "AddressPool":
        message = ADDRESS_POOL_SPLIT
    elif is_legacy:
        message = LEGACY_FORMAT
    else:
        message = f"is {owner}'s configuration, which metallb-py does not read"
    remedy = _remedy(document, file, holds_api_server_ip=bool(holders))
    is_error = is_legacy or alone
    return Finding("", FOREIGN, message, remedy, severity=Severity.ERROR if is_error else Severity.WARNING)


def _remedy(document: Mapping[str, Any], file: str, *, holds_api_server_ip: bool) -> str:
    """Advise replacing only what has a replacement."""
    command = shell_text("lbctl migrate convert {}", as_operand(file))
    if holds_api_server_ip:
        return f"keep it for the control plane's IP, and move only its Services: {command}"
    resources = converted([document], DEFAULT_NAMESPACE).documents
    kinds = dict.fromkeys(str(resource["kind"]) for resource in resources)
    if not kinds:
        return f"before you remove it, see what would be lost: {command}"
    return f"replace it with {' and '.join(kinds)}: {command}"


def replacement(documents: Sequence[Mapping[str, Any]], namespace: str) -> str:
    """Return the resources that replace the foreign ones, as YAML; empty if there are none."""
    result = converted(documents, namespace)
    if not result.documents:
        return ""
    shown = [resource for resource in result.documents if resource["kind"] in SUGGESTED_KINDS]
    if result.notes or len(shown) < len(result.documents):
        return f"# Incomplete: lbctl migrate convert prints all resources, and what it cannot convert.\n{as_yaml(shown)}"
    return as_yaml(shown)
