"""Finds the YAML and JSON files in a folder and its subfolders.

Where a folder has a kustomization, its resources count instead of the folder's files. A repository can describe several
clusters, so each file belongs to a unit, the files that are certainly applied together: one top-level kustomization, or one
plain folder.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from lbctl.documents.trees import at, walk
from lbctl.gitops import patches
from lbctl.gitops.files import load, real
from lbctl.output.shell import as_operand, shell_text

KUSTOMIZATIONS: Final = ("kustomization.yaml", "kustomization.yml", "Kustomization")
SUFFIXES: Final = frozenset({".yaml", ".yml", ".json"})
TEMPLATE_SUFFIXES: Final = frozenset({".j2", ".jinja", ".jinja2", ".tpl", ".tmpl", ".gotmpl", ".tftpl", ".template"})
PROGRAM_SUFFIXES: Final = frozenset({".tf", ".hcl", ".jsonnet", ".libsonnet", ".cue", ".nix", ".ts", ".py", ".go", ".sh"})
"""Languages that may install a Helm chart. Such files are not parsed, only reported if they mention MetalLB's chart."""
RESOURCES: Final = ("resources", "bases", "components")
GENERATORS: Final = frozenset({"helmCharts", "configMapGenerator", "secretGenerator"})
"""Fields that can hold Helm values; lbctl.gitops.releases reads them."""
SUPPORTED: Final = frozenset({
    *RESOURCES, *GENERATORS, "apiVersion", "kind", "metadata", "namespace", "labels", "commonLabels", "commonAnnotations",
    "configurations", "generatorOptions", "helmGlobals", "images",
})  # fmt: skip
"""Fields of a kustomization that are supported, or that do not matter here."""
MAX_DEPTH: Final = 100


@dataclass(frozen=True, slots=True)
class File:
    """A file to read, with what its kustomizations do to it."""

    path: Path
    named: bool = False
    """Whether the user named this very file."""
    unit: str = ""
    """The folder of its unit; empty for the file or folder that the user named."""
    namespace: str = ""
    patched: tuple[patches.Patch, ...] = ()
    via: tuple[Path, ...] = ()
    """The kustomizations that lead to it."""
    left_out: str = ""
    """If set, the file is a kustomization, and this is a part of it that is not evaluated."""
    missing: str = ""
    """If that part is a resource which is remote or missing, its name."""
    altered: bool = False
    """Whether one of its kustomizations has a field that is not evaluated, and that may change any object."""
    targets: tuple[patches.Target, ...] = ()
    """What the patches of its kustomizations may change."""


def files(path: Path, *, recursive: bool) -> list[File]:
    """Return the files of a path. Hidden folders and links to folders are not searched.

    Raises:
        OSError: a folder cannot be read.
    """
    if path.name in KUSTOMIZATIONS:
        path = path.parent
        recursive = False
    if not path.is_dir():
        return [File(path, named=True)]
    included: set[Path] = set()
    collected = list(_folder(File(path), included, visited=set()))
    if not recursive:
        return collected
    # All folders are read first, because only then is it known which of them some kustomization includes.
    units: dict[Path, list[File]] = {}
    for folder in _subfolders(path):
        top_of_unit = File(folder, unit=str(folder))
        units[folder] = list(_folder(top_of_unit, included, visited=set()))
    for folder, members in units.items():
        if real(folder) in included:
            continue
        for member in members:
            included_elsewhere = not member.via and real(member.path) in included
            if not included_elsewhere:
                collected.append(member)
    return collected


def parts_of(kustomization: Path) -> list[Path]:
    """Return a kustomization, and the YAML and JSON files that it names."""
    folder = kustomization.parent
    _, content = _kustomization(folder)
    return [kustomization, *filter(os.path.isfile, _mentioned_files(content, folder))]


def _subfolders(folder: Path) -> Iterator[Path]:
    for entry in sorted(folder.iterdir()):
        is_the_chart = entry.name == "templates" and any(entry.glob("speaker*"))
        vendored = is_the_chart or entry.name == "node_modules"
        hidden = entry.name.startswith(".")
        if vendored or hidden or entry.is_symlink() or not entry.is_dir():
            continue
        yield entry
        yield from _subfolders(entry)


def _folder(parent: File, included: set[Path], visited: set[tuple[Path, str]]) -> Iterator[File]:
    """Yield the files of the folder `parent.path`, and add every path that a kustomization uses to `included`.

    `visited` has the unit's kustomizations, each with its namespace: exponentially many paths can lead to a shared base.
    """
    folder = parent.path
    path, kustomization = _kustomization(folder)
    if path is None:
        relevant_suffixes = SUFFIXES | TEMPLATE_SUFFIXES | PROGRAM_SUFFIXES
        for entry in sorted(folder.iterdir()):
            if entry.suffix in relevant_suffixes and entry.is_file():
                yield replace(parent, path=entry)
        return
    visit = (real(path), parent.namespace)
    includes_itself = real(path) in parent.via
    if includes_itself or visit in visited:
        return
    visited.add(visit)
    if len(parent.via) > MAX_DEPTH:
        raise OSError(errno.ELOOP, f"kustomizations are nested too deeply: more than {MAX_DEPTH} levels", str(path))
    layers = _layers(folder)
    targets = [target for source, layer in layers for target in patches.targets(layer, source)]
    own_patches = [patch for source, layer in layers for patch in patches.of_kustomization(layer, source)]
    # kustomize applies the outer kustomization last, so its namespace wins and its patches come after these.
    file = replace(
        parent,
        path=path,
        namespace=parent.namespace or at(kustomization, "namespace", ""),
        patched=(*own_patches, *parent.patched),
        via=(*parent.via, real(path)),
        altered=parent.altered or any(_alters_all(layer, is_component=source != folder) for source, layer in layers),
        targets=(*targets, *parent.targets),
    )
    included.update(_mentioned_files(kustomization, folder))
    if kustomization.keys() & GENERATORS:
        yield file  # It may hold Helm values.
    unsupported = ", ".join(sorted(map(str, kustomization.keys() - SUPPORTED)))
    if unsupported:
        command = shell_text("kubectl kustomize {} | lbctl check -", as_operand(folder))
        yield replace(file, left_out=f"not evaluated: {unsupported}; use {command}")
    names = [str(entry) for key in RESOURCES for entry in at(kustomization, key, list[Any]())]
    for name in names:
        resource = replace(file, path=folder / name)
        if not resource.path.exists():
            yield replace(file, left_out=f"{name} is remote or missing, and was not checked", missing=name)
        elif resource.path.is_dir():
            if real(resource.path) != real(folder):
                included.add(real(resource.path))
            yield from _folder(resource, included, visited)
        else:
            yield resource


def _mentioned_files(kustomization: Mapping[str, Any], folder: Path) -> Iterator[Path]:
    """Yield the YAML and JSON files that any field names: resources, but also patches and values."""
    for _, value in walk(kustomization):
        if not isinstance(value, str):
            continue
        _, _, name = value.rpartition("=")  # A generator names a file as KEY=FILE.
        if Path(name).suffix in SUFFIXES:
            yield real(folder / name)


def _layers(folder: Path) -> list[tuple[Path, Mapping[str, Any]]]:
    """Return the folder and content of a kustomization's components, then its own. All of them change its resources."""
    _, own = _kustomization(folder)
    components = [folder / str(name) for name in at(own, "components", list[Any]())]
    layers = []
    for source in (*components, folder):
        _, kustomization = _kustomization(source)
        layers.append((source, kustomization))
    return layers


def _alters_all(kustomization: Mapping[str, Any], *, is_component: bool) -> bool:
    """Return whether a kustomization may change every object. A component that is remote, or nests others, is assumed to."""
    if is_component and (not kustomization or "components" in kustomization):
        return True
    return "commonAnnotations" in kustomization or not kustomization.keys() <= SUPPORTED | patches.FIELDS


def _kustomization(folder: Path) -> tuple[Path | None, Mapping[str, Any]]:
    """Return a folder's kustomization. One that cannot be parsed, or that is Flux's kind of that name, is an ordinary file."""
    for name in KUSTOMIZATIONS:
        match load(folder / name):
            case [dict() as content] if "spec" not in content:
                return folder / name, content
    return None, {}
