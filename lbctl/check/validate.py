"""Validates the documents of configuration files, without a cluster.

Specs go through the daemons' compile_config, the rest through envelope.py. Of other kinds, only our annotations, the
requests of Services, and the labels of Namespaces and Nodes are read. A reference to an object that is not in the files is only
a warning, because it may be in the cluster. Secrets are not looked up.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

from config import dangling, known_annotations
from config.cross_validation import ReferencePolicy
from config.model import ObjectRef
from config.problem import Finding, Problem, Severity
from lbctl.check import envelope, foreign, misplaced, requests, services
from lbctl.documents import Document, FileProblem, placeholders
from lbctl.documents.trees import at, metadata_map, reference
from lbctl.gitops import values
from lbctl.gitops.files import real
from lbctl.gitops.releases import Release, namespaces
from lbctl.gitops.repository import LEFT_OUT, is_configuration
from lbctl.gitops.units import Unit, compile_units
from lbctl.options import DEFAULT_NAMESPACE
from lbctl.output import not_checked


def check(
    documents: Sequence[Document],
    namespace: str | None = None,
    releases: Sequence[Release] = (),
    texts: Iterable[tuple[str, str]] = (),
) -> list[FileProblem]:
    """Return all findings, in the order of the documents and their lines.

    `namespace` is where the daemons run: by default that of the Helm `releases`, or else metallb-system.
    `texts` has the name and content of each file.
    """
    resources = [reference(document.value) for document in documents if is_configuration(document.value)]
    units = list(compile_units(documents, ReferencePolicy.WARN))
    problems = [
        *_of_each_document(documents, resources, namespace, releases),
        *_of_units(documents, units, resources),
        *requests.problems(documents, units, releases),
        *misplaced.problems(documents),
    ]
    problems = [(document, placeholders.explain(problem, document.value)) for document, problem in problems]
    order = {id(document): number for number, document in enumerate(documents)}

    def position(entry: tuple[Document, Problem]) -> tuple[int, int]:
        document, problem = entry
        return order[id(document)], document.line_of(problem.path)

    problems.sort(key=position)
    for release in releases:
        problems += ((release.source, problem) for problem in values.problems(release))
    located = (FileProblem(document.file, problem, document.line_of(problem.path)) for document, problem in problems)
    return list(dict.fromkeys((*located, *requests.in_texts(texts, documents, units))))


def _of_each_document(
    documents: Sequence[Document], resources: Sequence[ObjectRef], namespace: str | None, releases: Sequence[Release]
) -> Iterator[tuple[Document, Problem]]:
    """Yield the problems that a document has by itself. A release's values are not expected to be a Kubernetes object."""
    detected = namespaces(releases) or [DEFAULT_NAMESPACE]
    with_bgp = any(resource.kind == "BGPAdvertisement" for resource in resources)
    values_files = {file for release in releases for file in (*release.files, real(release.source.file))}
    for document in documents:
        ref = reference(document.value)
        beside_values = real(document.file) in values_files
        holds_values = beside_values and not ref.kind
        chart_sets_namespace = beside_values and not document.lines and not ref.namespace
        for finding in _document_findings(document, namespace, detected, alone=not resources, with_bgp=with_bgp):
            if chart_sets_namespace and finding.code == "namespace":
                continue
            if not holds_values or finding.code == foreign.FOREIGN:
                problem = Problem.of(ref, finding)
                yield document, not_checked.instead_of(problem, finding.message) if finding is foreign.OTHER_VALUES else problem


def _of_units(
    documents: Sequence[Document], units: Sequence[Unit], resources: Sequence[ObjectRef]
) -> Iterator[tuple[Document, Problem]]:
    """Yield the problems of each unit (the files that are applied together), and those that Services have with its pools."""
    load_balancers = [document for document in documents if at(document.value, "spec.type", "") == "LoadBalancer"]
    for unit in units:
        compiled = unit.compiled
        yield from unit.locate((*compiled.problems, *dangling.names(compiled, resources), *dangling.pools(compiled)))
        for document in load_balancers:
            for finding in services.against_pools(document.value, compiled.config):
                yield document, Problem.of(reference(document.value), finding)


def _document_findings(
    document: Document, given: str | None, detected: Sequence[str], *, alone: bool, with_bgp: bool
) -> Iterator[Finding]:
    """Yield the findings that need no other document."""
    value = document.value
    if not isinstance(value, Mapping):
        if document.named:
            yield foreign.NO_OBJECT
        return
    ref = reference(value)
    is_object = value.get("kind") and value.get("apiVersion")
    if is_object and envelope.is_ours(value) and ref.kind != "AddressPool":
        namespace = ref.namespace if ref.namespace in detected else detected[0]
        yield from envelope.problems(value, given or namespace, is_given=bool(given))
        yield from known_annotations.unknown(ref.kind, metadata_map(value, "annotations"))
        if secret := at(value, "spec.passwordSecret.name", ""):
            message = f"Secret {secret}: lbctl reads no Secrets from files"
            yield Finding("spec.passwordSecret", LEFT_OUT, message, "", severity=Severity.WARNING)
    elif ref.kind == "Service" and value.get("apiVersion") == "v1":
        yield from services.findings(value, with_bgp=with_bgp)
    elif finding := foreign.finding(document, alone=alone):
        yield finding
