"""Predicts which values of a Helm release the metallb-py chart rejects or ignores.

`make generate` copies the chart's schema here. The rules of the chart's templates are repeated here, and a test compares both
with real Helm.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from importlib.resources import files
from typing import Any, Final

from config.problem import Finding, Problem, Severity
from config.suggestions import did_you_mean
from lbctl.documents import placeholders
from lbctl.documents.trees import at, reference, walk
from lbctl.gitops import limits
from lbctl.gitops.releases import OUR_CHART, Release, Tool
from lbctl.gitops.repository import UNREAD, is_configuration, unknown_tool

REJECTED: Final = "helm-rejected"
IGNORED: Final = "helm-ignored"
DROPPED: Final = "helm-dropped"
_UNDECLARED: Final = frozenset(
    {
        "enabled",
        "configInline",
        "controller.tlsMinVersion",
        "controller.tlsCipherSuites",
        "prometheus.controllerMetricsTLSSecret",
        "prometheus.speakerMetricsTLSSecret",
    }
)
"""Keys that the chart reads although its schema lacks them."""


def problems(release: Release) -> list[Problem]:
    """Return the problems of a release's values. Paths are relative to the values."""
    schema = json.loads(files(__package__).joinpath("values.schema.json").read_bytes())
    findings = [*_against_templates(release), *_against_schema(release.values, schema, "", shared=release.shares_values)]
    for name, needed in limits.NEEDED.items():
        path = f"{name}.limits"
        findings += limits.too_small(at(release.values, path, dict[str, Any]()), needed, path)
    if release.tool is Tool.UNKNOWN:
        findings.append(unknown_tool(release.source.file))
    for origin in release.unread:
        message = f"Helm values not checked: cannot read {origin}"
        findings.append(Finding("", UNREAD, message, "pass them as a plain values file", severity=Severity.WARNING))
    return [_as_problem(finding, release) for finding in findings]


def _as_problem(finding: Finding, release: Release) -> Problem:
    problem = Problem.of(reference(release.source.value), finding)
    holds_for_any_value = problem.code == IGNORED or problem.path == "configInline"
    if holds_for_any_value:
        return problem
    return placeholders.explain(problem, release.values)


def _against_templates(release: Release) -> Iterator[Finding]:
    values = release.values
    if values.get("configInline"):
        yield _rejected("configInline", "convert it with lbctl migrate convert, apply the result and remove the key")
    fast = "fastFailover.enabled"
    asks_for_fast_failover = at(values, fast, default=False)
    if asks_for_fast_failover and not at(values, "speaker.memberlist.enabled", default=True):
        yield _rejected(fast, "set speaker.memberlist.enabled: true")
    if asks_for_fast_failover and at(values, "speaker.wanConfig", default=False):
        yield Finding(
            "speaker.wanConfig", IGNORED, "it turns fast failover off", f"remove it or {fast}", severity=Severity.WARNING
        )
    non_root = "speaker.securityContext.runAsNonRoot"
    if at(values, non_root, default=False) and at(values, "speaker.layer2", default=True):
        yield _rejected(non_root, "layer 2 needs root; remove it, or set speaker.layer2: false if you use only BGP")
    user = "controller.securityContext.runAsUser"
    if at(values, user, -1) == 0 and at(values, "controller.securityContext.runAsNonRoot", default=True):
        yield _rejected(user, "remove it, or set runAsNonRoot: false")
    for index, entry in enumerate(at(values, "extraObjects", list[Any]())):
        if isinstance(entry, str):
            message = "Helm value not checked: only Helm can render this text"
            yield Finding(f"extraObjects[{index}]", UNREAD, message, "write it as an object", severity=Severity.WARNING)
        elif entry and not all(at(entry, field, "") for field in ("apiVersion", "kind", "metadata.name")):
            yield _rejected(f"extraObjects[{index}]", "give it apiVersion, kind and metadata.name")
    if release.migrated:
        return
    for path in ("controller.image", "speaker.image"):
        image = at(values, path, dict[str, Any]())
        is_set = image.get("repository") or image.get("tag")
        if is_set and OUR_CHART not in at(image, "repository", "").rpartition("/")[2]:
            yield _ignored(path, "it names MetalLB's image, so remove it after the migration")


def _against_schema(value: Any, schema: Mapping[str, Any], path: str, *, shared: bool) -> Iterator[Finding]:
    known = schema.get("properties")
    if "enum" in schema and value not in schema["enum"]:
        yield _rejected(path, f"use one of {', '.join(filter(None, schema['enum']))}")
    elif "boolean" in schema.get("type", ()) and not isinstance(value, bool | None):
        yield _rejected(path, "use true or false, without quotes")
    elif isinstance(value, Mapping) and known:
        for key, inner in value.items():
            below = f"{path}.{key}".removeprefix(".")
            is_set = bool(inner) or inner is False
            if key in known:
                yield from _against_schema(inner, known[key], below, shared=shared)
            elif is_set and key != "global" and below not in _UNDECLARED:
                yield _unknown(below, inner, did_you_mean(str(key), known), shared=shared)


def _unknown(path: str, value: Any, suggestion: str, *, shared: bool) -> Finding:
    """Return the finding about a key that the chart does not read. If it is `shared`, another chart may."""
    if shared:
        return _ignored(path, "keep it if the templates of a parent chart read it")
    if any(_holds_resource(inner) for _, inner in walk(value)):
        message = "the metallb-py chart does not render the resources in this Helm value, so an upgrade deletes them"
        remedy = "move them to the value extraObjects"
        return Finding(path, DROPPED, message, remedy, severity=Severity.WARNING)
    return _ignored(path, suggestion or "remove it after the migration")


def _holds_resource(value: Any) -> bool:
    """Return whether a value is a MetalLB resource, or YAML text with one."""
    if isinstance(value, str):
        return "metallb.io/v1" in value
    return is_configuration(value)


def _rejected(path: str, remedy: str) -> Finding:
    return Finding(path, REJECTED, "the metallb-py chart rejects this Helm value", remedy)


def _ignored(path: str, remedy: str) -> Finding:
    return Finding(path, IGNORED, "this Helm value has no effect in the metallb-py chart", remedy, severity=Severity.WARNING)
