"""Applies the patches of a Kustomize or Flux Kustomization to the objects in which overlays set Helm values and namespaces."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any, Final

from config.model import ObjectRef
from lbctl.documents.trees import at, merge, nest, objects_at, reference
from lbctl.gitops.files import load

RELEASE_KINDS: Final = ("HelmRelease", "Application")
PATCHED_KINDS: Final = (*RELEASE_KINDS, "Kustomization")
FIELDS: Final = frozenset({"patches", "patchesJson6902", "patchesStrategicMerge"})
_PLAIN_NAME: Final = re.compile(r"[A-Za-z0-9-]+")


@dataclass(frozen=True, slots=True)
class Patch:
    """A merge patch for the objects of a kind whose name matches."""

    kind: str
    name: str
    change: Any


@dataclass(frozen=True, slots=True)
class Target:
    """The objects that a change may touch. An empty field matches all."""

    kind: str = ""
    name: str = ""

    def may_be(self, ref: ObjectRef) -> bool:
        """Return whether an object may be among them. A kind or name that is a regular expression is assumed to match."""
        pairs = ((self.kind, ref.kind), (self.name, ref.name))
        return all(pattern == actual for pattern, actual in pairs if _PLAIN_NAME.fullmatch(pattern))


def targets(kustomization: Mapping[str, Any], folder: Path) -> Iterator[Target]:
    """Yield what the patches of a kustomization may touch. One that has no target and cannot be read may touch anything."""
    for entry in _entries(kustomization):
        if "target" in entry:
            yield Target(at(entry, "target.kind", ""), at(entry, "target.name", ""))
            continue
        for patch in _load(entry, folder) or [None]:
            ref = reference(patch)
            yield Target(ref.kind, ref.name)


def of_kustomization(kustomization: Mapping[str, Any], folder: Path) -> Iterator[Patch]:
    """Yield the patches of a kustomization. JSON patch operations on list elements are skipped."""
    for entry in _entries(kustomization):
        for patch in _load(entry, folder):
            yield from _of_entry(entry, patch)


def _entries(kustomization: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    entries = [*objects_at(kustomization, "patches"), *objects_at(kustomization, "patchesJson6902")]
    for text_or_path in at(kustomization, "patchesStrategicMerge", list[Any]()):
        is_inline = "\n" in str(text_or_path)
        entries.append({"patch" if is_inline else "path": text_or_path})
    return entries


def _load(entry: Mapping[str, Any], folder: Path) -> list[Any]:
    source = at(entry, "patch", "") or folder / at(entry, "path", "")
    return load(source) or []


def _of_entry(entry: Mapping[str, Any], patch: Any) -> Iterator[Patch]:
    """Yield a strategic merge patch, or the operations of a JSON patch, for the target that its entry names."""
    kind = at(entry, "target.kind", reference(patch).kind)
    name = at(entry, "target.name", ".*") if "target" in entry else reference(patch).name
    by_selector = at(entry, "target.labelSelector", "") or at(entry, "target.annotationSelector", "")
    if kind == "Kustomization" and by_selector:
        return  # Selectors are not evaluated, and the patch could give an unselected Kustomization a wrong namespace.
    if isinstance(patch, Mapping):
        yield Patch(kind, name, {"spec": at(patch, "spec", dict[str, Any]())})
    elif isinstance(patch, list):
        for operation in patch:
            keys = at(operation, "path", "").split("/")[1:]
            in_list = "-" in keys or any(map(str.isdecimal, keys))
            if keys and not in_list:
                yield Patch(kind, name, nest(keys, operation.get("value")))


def apply(patches: Iterable[Patch], value: Any) -> Any:
    """Return an object with the patches applied that target it."""
    ref = reference(value)
    if ref.kind not in PATCHED_KINDS:
        return value
    for patch in patches:
        pattern = patch.name.replace(".*", "*")  # Kustomize takes a regular expression; only this part of it is supported.
        if patch.kind in {"", ref.kind} and fnmatchcase(ref.name, pattern):
            value = merge(value, patch.change)
    return value
