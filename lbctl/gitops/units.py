"""Validates the resources of a repository unit by unit (lbctl.gitops.folders), because it can describe several clusters.

References resolve across units. The same name in two units is a variant, and a conflict between units is only a warning. Pure.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from config import peer_limits
from config.compile import Compiled, compile_config
from config.cross_validation import ReferencePolicy, ValidationContext
from config.model import ObjectRef
from config.problem import Problem, Severity
from lbctl.documents import Document
from lbctl.documents.trees import at, metadata_map, reference
from lbctl.gitops.repository import is_configuration


@dataclass(frozen=True, slots=True)
class Unit:
    """The resources of one unit, compiled `alone`, and in `compiled` together with those of the other units."""

    documents: Mapping[ObjectRef, list[Document]]
    context: ValidationContext
    alone: Compiled
    compiled: Compiled

    def locate(self, problems: Iterable[Problem]) -> Iterator[tuple[Document, Problem]]:
        """Yield the unit's own errors, and those of these problems that concern its resources, each with its document."""
        errors = [problem for problem in self.alone.problems if problem.severity is Severity.ERROR]
        errors += peer_limits.problems(self.alone)
        for problem in dict.fromkeys((*errors, *problems)):
            if problem.object not in self.documents:
                continue
            if problem.code == "not-in-force":
                continue  # Which version stays in effect depends on the cluster.
            definitions = self.documents[problem.object]
            defined_again = problem.code == "duplicate" and problem.path == "metadata.name"
            document = definitions[-1] if defined_again else definitions[0]
            only_between_units = problem.severity is Severity.ERROR and problem not in errors
            if only_between_units:
                remedy = f"if both folders are for the same cluster, {problem.remedy}"
                yield document, replace(problem, severity=Severity.WARNING, remedy=remedy)
            else:
                yield document, problem


def compile_units(documents: Sequence[Document], references: ReferencePolicy) -> Iterator[Unit]:
    """Yield each unit that has resources; an empty one if none has."""
    namespaces = _labels(documents, "Namespace")
    context = ValidationContext(references=references, nodes=_labels(documents, "Node") or None)
    resources = [(reference(document.value), document) for document in documents if is_configuration(document.value)]
    units = dict.fromkeys(document.unit for _, document in resources)
    for unit in units or [""]:
        own: dict[ObjectRef, list[Document]] = {}
        others = {(ref.kind, ref.name): document.value for ref, document in resources}
        for ref, document in resources:
            if document.unit == unit:
                own.setdefault(ref, []).append(document)
                others.pop((ref.kind, ref.name), None)
        values = [document.value for definitions in own.values() for document in definitions]
        alone = compile_config(values, namespaces, {}, context)
        together = alone
        if others:
            together = compile_config([*values, *others.values()], namespaces, {}, context)
        yield Unit(own, context, alone, together)


def _labels(documents: Sequence[Document], kind: str) -> dict[str, dict[str, str]]:
    """Return the labels of the built-in objects of a kind, by name."""
    labels = {}
    for document in documents:
        ref = reference(document.value)
        if ref.kind == kind and at(document.value, "apiVersion", "") == "v1":
            labels[ref.name] = metadata_map(document.value, "labels")
    return labels
