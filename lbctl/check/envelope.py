"""Validates everything outside a resource's spec as the API server does: kind, version, metadata and top-level fields. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from config.check import findings, unknown_field
from config.compile import STRUCTS
from config.crd import structural
from config.kinds import GROUP, KINDS
from config.problem import Finding, Severity
from config.selectors import check_labels
from config.suggestions import did_you_mean, nearest
from config.text import NAME_MAX, quoted
from lbctl.documents.trees import without_nulls

OPERATOR_KINDS: Final = frozenset({"MetalLB"})
"""Kinds of metallb.io that only MetalLB's operator reads."""
_NAME: Final = re.compile(r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*")
_STRING: Final = {"type": "string"}
_STRING_MAP: Final[Mapping[str, Any]] = {"type": "object", "additionalProperties": _STRING}
_METADATA: Final[Mapping[str, Any]] = {
    "name": _STRING,
    "generateName": _STRING,
    "namespace": _STRING,
    "uid": _STRING,
    "resourceVersion": _STRING,
    "creationTimestamp": _STRING,
    "selfLink": _STRING,
    "labels": _STRING_MAP,
    "annotations": _STRING_MAP,
}
_SERVER_FIELDS: Final = frozenset(
    {"generation", "deletionTimestamp", "deletionGracePeriodSeconds", "managedFields", "finalizers", "ownerReferences"}
)


def is_ours(document: Mapping[str, Any]) -> bool:
    """Return whether an object is a metallb.io resource, or looks like one with a mistyped apiVersion."""
    group, _, _ = str(document.get("apiVersion", "")).rpartition("/")
    if group == GROUP:
        return True
    return str(document.get("kind")) in {"IPAddressPool", "L2Advertisement"} and _is_misspelt_group(group)


def _is_misspelt_group(group: str) -> bool:
    return group in {"", "metallb.universe.tf"} or bool(nearest(group, [GROUP]))


def problems(document: Mapping[str, Any], namespace: str, *, is_given: bool) -> Iterator[Finding]:
    """Yield the problems of a resource outside its spec. `is_given` says that the user has named the daemons' namespace."""
    group, _, version = str(document["apiVersion"]).rpartition("/")
    kind = KINDS.get(str(document["kind"]))
    if kind is None:
        yield _unknown_kind(str(document["kind"]))
        return
    versions = [served.name for served in kind.versions]
    if group != GROUP or version not in versions:
        message = f"{kind.name} has no version {quoted(str(document['apiVersion']))}"
        remedy = f"use {GROUP}/{versions[-1]}"
        yield Finding("apiVersion", "unknown-version", message, remedy)
        return
    schema = structural(kind.storage.struct)["properties"]
    spec_fields = schema.get("spec", {}).get("properties", {})
    for name in document:
        if name in spec_fields and name not in schema:
            yield Finding(str(name), "misplaced", f"{name} is outside spec", "indent it under spec")
        elif name not in schema:
            yield unknown_field(str(name), str(name), schema)
    yield from _metadata(document.get("metadata"), namespace, is_given=is_given)


def _unknown_kind(name: str) -> Finding:
    if name in OPERATOR_KINDS:
        message = f"{name} is read by MetalLB's operator only"
        remedy = "install metallb-py with its own manifests"
        return Finding("kind", "unknown-kind", message, remedy, severity=Severity.WARNING)
    remedy = did_you_mean(name, STRUCTS) or f"use one of {', '.join(sorted(STRUCTS))}"
    return Finding("kind", "unknown-kind", f"{GROUP} has no kind {quoted(name)}", remedy)


def _metadata(metadata: object, namespace: str, *, is_given: bool) -> Iterator[Finding]:
    if not isinstance(metadata, Mapping):
        return  # The rules for names report it.
    for name, value in metadata.items():
        path = f"metadata.{name}"
        if name in _METADATA:
            if value is not None:
                present = without_nulls(value) if isinstance(value, Mapping) else value
                yield from findings(present, _METADATA[name], path)
        elif name not in _SERVER_FIELDS:
            yield unknown_field(path, str(name), _METADATA)
    name = metadata.get("name")
    if isinstance(name, str) and name:
        yield from _name(name)
    labels = metadata.get("labels")
    if isinstance(labels, Mapping):
        yield from check_labels({key: value for key, value in labels.items() if isinstance(value, str)}, "metadata.labels")
    where = metadata.get("namespace") or ""
    is_defaulted = is_given and not where  # As by `kubectl apply -n`, Argo CD or Flux.
    if where != namespace and not is_defaulted:
        actual = f"is in {quoted(str(where))}" if where else "has no namespace"
        message = f"{GROUP} resources are read only from namespace {namespace}, and this one {actual}"
        remedy = f"set namespace: {namespace}"
        if not is_given:
            remedy += ", or pass metallb-py's namespace with --namespace"
        yield Finding("metadata.namespace", "namespace", message, remedy, severity=Severity.WARNING)


def _name(name: str) -> Iterator[Finding]:
    if len(name) <= NAME_MAX and _NAME.fullmatch(name):
        return
    hyphenated = re.sub(r"[^a-z0-9.]+", "-", name.lower())
    suggestion = hyphenated.strip("-.")[:NAME_MAX]
    remedy = f"use {suggestion}" if _NAME.fullmatch(suggestion) else "start with a letter or digit"
    message = f"{quoted(name)} is not a valid name: use only lowercase letters, digits, '-' and '.'"
    yield Finding("metadata.name", "name", message, remedy)
