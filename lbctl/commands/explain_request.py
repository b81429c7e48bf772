"""Prints the path of a request, for `lbctl explain` of a route, a Gateway, a URL or a backend."""

from __future__ import annotations

from dataclasses import replace

from config.text import LINE_MAX
from lbctl.analysis.findings import by_severity
from lbctl.analysis.requests.path import RequestPath
from lbctl.analysis.requests.results import some
from lbctl.commands import hop_table
from lbctl.output.formats import format_message
from lbctl.output.shell import pasteable
from lbctl.routes.model import IngressRoute, Survey


def sentence(survey: Survey, backend: str = "") -> str:
    """Return the first line, which says what is followed. `backend` is the Service that the user has named."""
    if backend:
        return f"{backend} is a backend of {some(survey.routes)}, and needs no external IP."
    if survey.url is not None:
        return f"{survey.url} belongs to {some(survey.routes) if survey.routes else 'no known route'}."
    if survey.routes and isinstance(survey.routes[0], IngressRoute):
        return f"{survey.routes[0]} has the address of its Traefik."
    sentences = [f"{entry} has {', '.join(entry.addresses) or 'no address'}." for entry in survey.entries]
    return " ".join(sentences) or f"{some(survey.routes)} has no known Gateway."


def data(path: RequestPath) -> dict[str, object]:
    """Return the path for JSON and YAML output."""
    findings, warnings = by_severity(path.findings)
    return {
        "status": path.status,
        "summary": path.summary,
        "hops": [{"of": section.title, **hop.as_data()} for section in path.sections for hop in section.hops],
        "findings": [finding.as_data() for finding in findings],
        "warnings": [warning.as_data() for warning in warnings],
    }


def show(path: RequestPath, survey: Survey, *, wide: bool) -> None:
    """Print the hops, the remedies and the result."""
    width = max(len(hop.label) for hop in path.hops)
    for section in path.sections:
        title = section.title[0].upper() + section.title[1:]
        print(format_message(title, longest=LINE_MAX))
        for line in hop_table.rows(section.hops, section.remarks, width, wide=wide):
            print(line)
    for code, remedy in dict.fromkeys((finding.code, finding.remedy) for finding in path.findings):
        print(format_message(f"{code}: {remedy}", longest=LINE_MAX))
    if path.status != "FAIL":
        _print_tests(path, survey)
    print(hop_table.last_line(path.status, path.summary))


def _print_tests(path: RequestPath, survey: Survey) -> None:
    hops = []
    for section in path.sections:
        tested_by_request = section.explanation is not None
        hops += [replace(hop, test="") if tested_by_request else hop for hop in section.hops]
    for line in hop_table.advice(tuple(hops)):
        print(line)
    if survey.routes:
        route = survey.routes[0]
        subject = [survey.url] if survey.url else [f"{route.kind.lower()}/{route.name}", "-n", route.namespace]
        print(format_message(f"To test a request: run {pasteable('lbctl probe {}', subject)} on a client.", longest=LINE_MAX))
