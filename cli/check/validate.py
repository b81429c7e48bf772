"""Validates the documents of configuration files, without a cluster.

Specs go through the daemons' compile_config, the rest through envelope.py. Other kinds are skipped, except Services
(annotations are checked) and Namespaces and Nodes (labels are used). A reference to an object that is not in the files is only
a warning, because it may be in the cluster. Secrets are not looked up.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from cli.check import envelope, foreign, services
from cli.documents import Document, FileProblem, placeholders
from cli.documents.trees import at, metadata_map, reference
from cli.gitops import values
from cli.gitops.files import real
from cli.gitops.releases import Release, namespaces
from cli.gitops.repository import is_configuration
from cli.gitops.units import compile_units
from cli.options import DEFAULT_NAMESPACE
from config import dangling, known_annotations
from config.cross_validation import ReferencePolicy
from config.problem import Finding, Problem


def check(documents: Sequence[Document], namespace: str | None = None, releases: Sequence[Release] = ()) -> list[FileProblem]:
    """Return all findings, in the order of the documents and their lines.

    `namespace` is where the daemons run: by default that of the Helm `releases`, or else metallb-system.
    """
    watched = [namespace] if namespace else namespaces(releases) or [DEFAULT_NAMESPACE]
    resources = [reference(one.value) for one in documents if is_configuration(one.value)]
    with_bgp = any(resource.kind == "BGPAdvertisement" for resource in resources)
    values_files = {file for one in releases for file in (*one.files, real(one.source.file))}
    found = [
        (one, Problem.of(reference(one.value), finding))
        for one in documents
        for finding in _document_findings(one, watched, alone=not resources, with_bgp=with_bgp)
        if reference(one.value).kind or finding.code == foreign.FOREIGN or real(one.file) not in values_files
    ]
    load_balancers = [document for document in documents if at(document.value, "spec.type", "") == "LoadBalancer"]
    for unit in compile_units(documents, ReferencePolicy.WARN):
        found += unit.locate(
            (*unit.compiled.problems, *dangling.names(unit.compiled, resources), *dangling.pools(unit.compiled))
        )
        found += (
            (one, Problem.of(reference(one.value), finding))
            for one in load_balancers
            for finding in services.against_pools(one.value, unit.compiled.config)
        )
    found = [(one, placeholders.explain(problem, one.value)) for one, problem in found]
    order = {id(document): number for number, document in enumerate(documents)}
    found.sort(key=lambda one: (order[id(one[0])], one[0].line_of(one[1].path)))
    found += ((one.source, problem) for one in releases for problem in values.problems(one))
    return list(dict.fromkeys(FileProblem(one.file, problem, one.line_of(problem.path)) for one, problem in found))


def _document_findings(document: Document, watched: Sequence[str], *, alone: bool, with_bgp: bool) -> Iterator[Finding]:
    """Yield the findings that need no other document."""
    value, ref = document.value, reference(document.value)
    if not isinstance(value, Mapping):
        yield from (foreign.NO_OBJECT,) if document.named else ()
    elif value.get("kind") and value.get("apiVersion") and envelope.is_ours(value) and ref.kind != "AddressPool":
        yield from envelope.problems(value, ref.namespace if ref.namespace in watched else watched[0])
        yield from known_annotations.unknown(ref.kind, metadata_map(value, "annotations"))
    elif ref.kind == "Service" and value.get("apiVersion") == "v1":
        yield from services.findings(value, with_bgp=with_bgp)
    elif other := foreign.finding(document, alone=alone):
        yield other
