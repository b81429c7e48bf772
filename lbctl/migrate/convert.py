"""Converts the configuration of another load balancer, or of a legacy MetalLB, into equivalent metallb.io resources. Pure.

Each format has its own module, and the result is validated like any configuration. `lbctl check` also uses it to suggest
replacements.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from config.compile import STRUCTS, compile_config
from config.cross_validation import ReferencePolicy, ValidationContext
from config.model import Pool
from config.problem import Problem, Severity
from config.rules import HOST_BITS
from lbctl.documents import placeholders
from lbctl.documents.trees import Object, is_well_formed, reference
from lbctl.migrate import cilium, kube_vip, legacy_metallb, openelb, purelb, services
from lbctl.migrate.reading import NO_COUNTERPART
from lbctl.migrate.writing import ResourceWriter

FORMATS: Final = {
    "MetalLB": legacy_metallb,
    "Cilium": cilium,
    "kube-vip": kube_vip,
    "PureLB": purelb,
    "OpenELB": openelb,
}
"""Product name → its converter module."""


@dataclass(frozen=True, slots=True)
class Converted:
    """The resources to apply, notes on what could not be converted, and the number of recognized documents."""

    documents: tuple[Object, ...]
    notes: tuple[Problem, ...]
    known: int
    pools: tuple[Pool, ...]
    """The valid ones among the resources."""


def product(document: Object) -> str:
    """Return the name of the product that a document configures; empty if it is unknown."""
    return next((name for name, converter in FORMATS.items() if converter.can_convert(document)), "")


def converted(documents: Sequence[Object], namespace: str) -> Converted:
    """Return the equivalent resources for this namespace."""
    writer = ResourceWriter(namespace)
    notes = [_malformed(document) for document in documents if not is_well_formed(document)]
    documents = [document for document in documents if is_well_formed(document)]
    known = 0
    for name, converter in FORMATS.items():
        theirs = [document for document in documents if product(document) == name]
        known += len(theirs)
        readers = list(converter.write(theirs, writer))
        refs = {reader.ref for reader in readers}
        notes += (problem for reader in readers for problem in reader.finish())
        notes += (_unsupported_kind(document, name) for document in theirs if reference(document) not in refs)
    service_readers = list(services.read(documents))
    notes += (problem for reader in service_readers for problem in reader.finish())
    written = sorted(writer.documents, key=_kind_order)
    compiled = compile_config(written, {}, {}, ValidationContext(references=ReferencePolicy.WARN))
    by_reference = {reference(document): document for document in written}
    for problem in compiled.problems:
        if problem.code not in {"not-in-force", HOST_BITS}:
            notes.append(placeholders.explain(problem, by_reference.get(problem.object)))
    pools = tuple(compiled.config.pools.values())
    return Converted(tuple(written), tuple(dict.fromkeys(notes)), known + len(service_readers), pools)


def _kind_order(document: Object) -> int:
    """Sort resources as STRUCTS lists their kinds, and any others last."""
    kinds = list(STRUCTS)
    kind = document["kind"]
    return kinds.index(kind) if kind in kinds else len(kinds)


def _malformed(document: Object) -> Problem:
    return Problem(reference(document), "", "type", "is not a Kubernetes object", "add apiVersion, kind, metadata and spec")


def _unsupported_kind(document: Object, name: str) -> Problem:
    ref = reference(document)
    message = f"{name}'s kind {ref.kind} has no equivalent"
    return Problem(ref, "", NO_COUNTERPART, message, "it was skipped; check whether you need it", severity=Severity.WARNING)
