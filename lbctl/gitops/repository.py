"""Reads the files and folders given to `lbctl check` and `lbctl migrate`, and skips what has nothing to do with MetalLB.

A repository also holds CI workflows, other charts and Ansible playbooks. Problems in those are not ours to report.
"""

from __future__ import annotations

import contextlib
import json
import re
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from config.compile import STRUCTS
from config.kinds import GROUP, KINDS
from config.problem import Finding, Problem, Severity
from lbctl.documents import NO_OBJECT_REF, Document, FileProblem, parse_documents, unreadable
from lbctl.documents.trees import at, merge, objects_at, reference, walk
from lbctl.gitops import folders, patches
from lbctl.gitops.files import in_repository, real

STDIN: Final = Path("-")
OBJECTS: Final = re.compile(r"metallb\.io/v1|\bkind\W+(?:IPAddressPool|L2Advertisement)\b|address-pools:")
NAMES_CHART: Final = re.compile(
    r"(?:chart(?:_?ref|_?name|\W+name)?|chartRef:\s+kind: \w+\s+name)\W+(?:[\w.:-]+/+)*metallb(?:-py)?(?![\w.-])"
    r"|helm .{0,200}(?<![\w/])\w+/metallb(?:-py)?\s",
    re.IGNORECASE,
)
"""Matches where any tool installs the chart, but not labels such as helm.sh/chart: metallb-0.15.2."""
EXTRA_OBJECT: Final = re.compile(r"\bextraObjects\[\d+\]$")
UNREAD: Final = "helm-unread"
"""The code for Helm values that were not checked."""
LEFT_OUT: Final = "left-out"
"""The code for anything else that was not checked."""


def content(path: Path) -> bytes:
    """Return the content of a file, or of standard input."""
    return sys.stdin.buffer.read() if path == STDIN else path.read_bytes()


def read(
    names: Sequence[str], *, recursive: bool = True, objects: re.Pattern[str] = OBJECTS, load: Callable[[Path], bytes] = content
) -> tuple[list[Document], list[FileProblem]]:
    """Return the documents of files and folders, and what could not be read. `-` is standard input.

    Unless `recursive`, only what `kubectl apply` would read, and our chart's `extraObjects`: no subfolders or templates.
    A file whose text matches `objects` counts as configuration, so its problems are reported even in a subfolder.
    """
    documents: list[Document] = []
    problems: list[FileProblem] = []
    files = _files(names, problems, recursive=recursive)
    kustomizations: set[Path] = set()  # Those that include MetalLB resources.
    for file in files:
        if file.left_out:
            continue
        try:
            data = load(file.path)
        except OSError as error:
            problems.append(unreadable(str(file.path), 0, f"cannot be read: {error.strerror}", ""))
            continue
        text = _text(data)
        if file.path.suffix in folders.PROGRAM_SUFFIXES and not file.named:
            if recursive and NAMES_CHART.search(text):
                problems.append(FileProblem(str(file.path), Problem.of(NO_OBJECT_REF, unknown_tool(str(file.path)))))
            continue
        has_objects = objects.search(text)
        if has_objects:
            kustomizations.update(file.via)
        named_like_values = "metallb" in str(file.path) and "values" in file.path.name
        related = file.named or has_objects or NAMES_CHART.search(text) or named_like_values
        reads_template = file.named or (related and recursive)
        if file.path.suffix in folders.TEMPLATE_SUFFIXES and not reads_template:
            continue
        # A broken file that seems unrelated is still reported if it is directly in a named folder, and is no template.
        reports_errors = related or not (file.unit or "{{" in text)
        for parsed in parse_documents(_name(file.path), data):
            if isinstance(parsed, Document):
                altered = file.altered or _is_among(parsed, file.targets)
                placed = replace(parsed, unit=file.unit, named=file.named, altered=altered)
                document = _deployed(placed, file.namespace, file.patched)
                documents.append(document)
                if has_objects:
                    documents += _embedded(document, anywhere=recursive)
            elif reports_errors:
                problems.append(parsed)
    problems += _left_out(files, kustomizations)
    # Flux Kustomizations come first, because one can patch the namespace of those that it syncs.
    documents = list(_synced(documents, ("Kustomization",)))
    documents = list(_synced(documents, (*STRUCTS, *patches.RELEASE_KINDS)))
    return list(_mark_altered(documents)), list(dict.fromkeys(problems))


def _mark_altered(documents: Sequence[Document]) -> Iterator[Document]:
    """Mark the documents that Flux or Argo CD may change in a way that is not evaluated."""
    by_folder: dict[Path, list[patches.Target]] = {}
    for document in documents:
        for path in _paths(document.value):
            if folder := in_repository(document.file, path):
                by_folder.setdefault(folder, []).extend(_targets(document.value, folder))
    for document in documents:
        altered = document.altered
        if by_folder and not altered:
            where = real(document.unit or document.file)
            targets = [target for folder in (where, *where.parents) for target in by_folder.get(folder, ())]
            altered = _is_among(document, targets)
        yield replace(document, altered=altered)


def _targets(sync: Any, folder: Path) -> list[patches.Target]:
    """Return what a Flux Kustomization or an Argo CD Application may change among the objects that it syncs."""
    spec = at(sync, "spec", dict[str, Any]())
    by_argo = any(source.get("kustomize") for source in sources(sync))
    if by_argo or spec.get("components") or at(spec, "commonMetadata.annotations", dict[str, Any]()):
        return [patches.Target()]
    return list(patches.targets(spec, folder))


def _is_among(document: Document, targets: Sequence[patches.Target]) -> bool:
    ref = reference(document.value)
    return any(target.may_be(ref) for target in targets)


def texts(names: Sequence[str], load: Callable[[Path], bytes]) -> Iterator[tuple[str, str]]:
    """Yield the name and text of each file that read() looks at, and of the kustomizations with their patches and values."""
    files = _files(names, [], recursive=True)
    paths = {real(file.path): file.path for file in files}
    kustomizations = {path for file in files for path in file.via}
    for kustomization in sorted(kustomizations):
        for path in folders.parts_of(kustomization):
            paths.setdefault(path, path)
    for path in paths.values():
        with contextlib.suppress(OSError):  # read() reports those that matter.
            yield _name(path), _text(load(path))


def _text(data: bytes) -> str:
    return data.decode(json.detect_encoding(data), "replace")


def _name(path: Path) -> str:
    return "stdin" if path == STDIN else str(path)


def _left_out(files: Sequence[folders.File], kustomizations: set[Path]) -> Iterator[FileProblem]:
    """Yield a warning for each part that was not evaluated, if it is in one of these kustomizations or names MetalLB."""
    for file in files:
        if not file.left_out:
            continue
        if file.via[-1] in kustomizations or "metallb" in file.missing:
            problem = Problem(NO_OBJECT_REF, "", LEFT_OUT, file.left_out, "", severity=Severity.WARNING)
            yield FileProblem(str(file.path), problem)


def unknown_tool(file: str) -> Finding:
    """Return the finding about a file that may set Helm values in a way that is not understood."""
    message = f"{file} may set Helm values of MetalLB, but lbctl does not know its format or its release"
    return Finding("", UNREAD, message, "check the output of helm get values -o yaml too", severity=Severity.WARNING)


def _files(names: Sequence[str], problems: list[FileProblem], *, recursive: bool) -> list[folders.File]:
    """Return the files to read, each once per unit."""
    files: dict[tuple[Path, str, str], folders.File] = {}
    for name in names:
        try:
            for file in folders.files(Path(name), recursive=recursive):
                key = real(file.path), file.unit, file.left_out
                if file.namespace or key not in files:
                    files[key] = file
        except OSError as error:
            problems.append(unreadable(error.filename or name, 0, f"cannot be read: {error.strerror}", ""))
    return list(files.values())


def _deployed(document: Document, namespace: str, patched: Sequence[patches.Patch]) -> Document:
    """Return an object with the namespace and the patches that it is deployed with."""
    value = patches.apply(patched, document.value)
    if namespace and at(value, "metadata", dict[str, Any]()):
        value = merge(value, {"metadata": {"namespace": namespace}})
    return replace(document, value=value)


def _embedded(document: Document, *, anywhere: bool) -> Iterator[Document]:
    """Yield the MetalLB resources in a document's `extraObjects`, or `anywhere` in it, as in an Ansible task."""
    if reference(document.value).kind in {"", *patches.RELEASE_KINDS}:
        for path, value in walk(document.value):
            is_extra = EXTRA_OBJECT.search(path) and at(value, "apiVersion", "").startswith(f"{GROUP}/")
            if is_extra or (anywhere and path and is_configuration(value) and "metadata" in value):
                yield replace(document, value=value, line=document.line_of(path), node=None)


def _synced(documents: list[Document], kinds: Sequence[str]) -> Iterator[Document]:
    """Apply the namespace and patches of the Flux Kustomization or Argo CD Application that syncs a document's folder.

    Only these kinds change. Clusters can sync one folder with different patches, so a Helm release is yielded once for each.
    """
    syncs: dict[Path, list[Any]] = {}
    for document in documents:
        for path in _paths(document.value):
            if folder := in_repository(document.file, path):
                syncs.setdefault(folder, []).append(document.value)
    for document in documents:
        variants = _variants(document, syncs) if reference(document.value).kind in kinds else []
        yield from variants or [document]


def _variants(document: Document, syncs: Mapping[Path, list[Any]]) -> list[Document]:
    """Return a document as it is deployed by each Kustomization or Application that syncs the nearest folder around it."""
    ref = reference(document.value)
    where = real(document.unit or document.file)
    innermost = next((syncs[folder] for folder in (where, *where.parents) if folder in syncs), [])
    variants: list[Document] = []
    for sync in innermost:
        default_namespace = ref.namespace or at(sync, "spec.destination.namespace", "")
        namespace = at(sync, "spec.targetNamespace", default_namespace)
        variant = _deployed(document, namespace, list(patches.of_kustomization(sync["spec"], where)))
        differs = ref.kind in patches.PATCHED_KINDS and variant not in variants
        if not variants or differs:
            variants.append(variant)
    return variants


def _paths(value: Any) -> list[str]:
    """Return the folders that a Flux Kustomization or an Argo CD Application syncs."""
    kind = reference(value).kind
    if kind == "Kustomization":
        return [at(value, "spec.path", "")]
    if kind == "Application":
        return [at(source, "path", "") for source in sources(value)]
    return []


def sources(application: Any) -> list[Mapping[str, Any]]:
    """Return the sources of an Argo CD Application."""
    return objects_at(application, "spec.sources") or [at(application, "spec.source", dict[str, Any]())]


def is_configuration(value: Any) -> bool:
    """Return whether a value is a resource that configures the daemons, in a version that exists."""
    kind = at(value, "kind", "")
    if kind not in STRUCTS:
        return False
    api_versions = {f"{GROUP}/{version.name}" for version in KINDS[kind].versions}
    return at(value, "apiVersion", "") in api_versions
