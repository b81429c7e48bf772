"""Converts files and folders for `lbctl migrate convert`: chooses the documents, and gives each note its file and line."""

from __future__ import annotations

import functools
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from config.model import ObjectRef
from config.problem import Problem, Severity
from lbctl.documents import Document, FileProblem
from lbctl.documents.trees import is_well_formed, merge, reference
from lbctl.gitops.files import real
from lbctl.gitops.releases import find
from lbctl.gitops.repository import OBJECTS, content, read, texts
from lbctl.grouping import grouped
from lbctl.migrate import cilium, legacy_metallb, pins, services
from lbctl.migrate.convert import Converted, converted, product

_SIGNS: Final = (
    OBJECTS.pattern,
    *(rf"\bkind\W+{kind}" for kind in cilium.KIND_PREFIXES),
    r"(?:purelb|network\.kubesphere|network\.openelb)\.io/v\d",
    r"(?:cidr|range)-global:",
)
"""Patterns that mark a file as a load balancer's configuration. If it is patched or cannot be parsed, that is reported."""


def convert(names: Sequence[str], namespace: str) -> tuple[Converted, list[FileProblem]]:
    """Return the conversion of files and folders, and all notes and errors. `-` is standard input."""
    load = functools.cache(content)  # A pipe can be read only once.
    documents, problems = read(names, objects=re.compile("|".join(_SIGNS)), load=load)
    relevant = [document for document in _with_inline_configs(documents) if _is_relevant(document)]
    sources = _without_copies(relevant)
    conversion = converted([document.value for document in sources], namespace)
    problems += _located(conversion.notes, sources)
    problems += _variants(sources)

    by_file = grouped((real(document.file), document) for document in documents)
    for file, text in texts(names, load):
        problems += pins.in_file(file, text, by_file.get(real(file), []), conversion)
    return conversion, list(dict.fromkeys(problems))


def _is_relevant(document: Document) -> bool:
    """Return whether to convert a document. Subfolders hold much that only resembles a load balancer's configuration."""
    value = document.value
    in_subfolder = bool(document.unit)
    if not in_subfolder:
        return True
    if not is_well_formed(value):
        return False
    legacy = legacy_metallb.settings(value)
    if legacy is not None:
        return "address-pools" in legacy.value or "peer-address" in str(legacy.value)  # Other programs have `peers` too.
    return True


def _is_configuration(document: Document) -> bool:
    return is_well_formed(document.value) and bool(product(document.value))


def _without_copies(documents: Sequence[Document]) -> list[Document]:
    """Keep each piece of configuration once, although several overlays include it, each perhaps in its own namespace."""
    kept = []
    seen = []
    for document in documents:
        if _is_configuration(document):
            without_namespace = merge(document.value, {"metadata": {"namespace": None}})
            identity = real(document.file), document.line, without_namespace
            if identity in seen:
                continue
            seen.append(identity)
        kept.append(document)
    return kept


def _variants(documents: Sequence[Document]) -> Iterator[FileProblem]:
    """Yield a note for each object that another folder defines too, as in a repository for several clusters."""
    definitions: dict[ObjectRef, Document] = {}
    for document in filter(_is_configuration, documents):
        ref = reference(document.value)
        first = definitions.setdefault(ref, document)
        if first.unit != document.unit:
            message = f"is also defined in {first.file}, and both were converted"
            remedy = "if they are for different clusters, convert each cluster's folder on its own"
            problem = Problem(ref, "", "duplicate", message, remedy, severity=Severity.WARNING)
            yield FileProblem(document.file, problem, document.line)


def _located(notes: Sequence[Problem], sources: Sequence[Document]) -> Iterator[FileProblem]:
    by_reference = {reference(document.value): document for document in sources}
    for document in filter(_is_configuration, sources):  # It wins over Helm values with the same empty reference.
        by_reference[reference(document.value)] = document
    by_note = {}  # Services in different folders often have the same name.
    for document in sources:
        if is_well_formed(document.value):
            for service in services.read([document.value]):
                by_note.update(dict.fromkeys(service.notes, document))
    for note in notes:
        source = by_note.get(note) or by_reference.get(note.object)
        if source is None:  # The note is about a converted resource.
            yield FileProblem("as converted", note)
        else:
            yield FileProblem(source.file, note, source.line_of(note.path))


def _with_inline_configs(documents: Sequence[Document]) -> list[Document]:
    """Return the documents to convert, with the `configInline` of each Helm release in place of its values files."""
    sources = [document for document in documents if isinstance(document.value, Mapping)]
    for release in find(documents):
        inline = release.values.get("configInline")
        if not inline:
            continue
        source = release.source
        converted_anyway = _is_configuration(source)
        if not converted_anyway:
            # Drop the release's values files, because `inline` is already merged from them.
            sources = [document for document in sources if real(document.file) not in release.files]
            sources.append(Document(source.file, {"configInline": inline}, source.line, unit=source.unit))
    return sources
