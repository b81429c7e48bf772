"""Recognizes variables, templates and encrypted values: text that a tool replaces before Kubernetes sees it. Pure."""

from __future__ import annotations

import re
from typing import Any, Final

from msgspec.structs import replace

from config.problem import Problem, Severity
from lbctl.documents.trees import walk
from lbctl.output import not_checked

UNRESOLVED: Final = "placeholder"
"""The code for a value that could not be validated."""
_SYNTAXES: Final = (
    (
        r"\$\{[A-Za-z_]|^\$[A-Z_]+$",
        "an unsubstituted Flux or envsubst variable",
        "pipe the output of flux build kustomization, or of envsubst, to lbctl",
    ),
    (
        r"\{\{-?\s*(?:[$.]|/\*|(?:if|end|range|with|define|include|toYaml|tpl)\s|[^{}]{0,200}[ (]\.[A-Z])",
        "a Helm or Go template",
        "pipe the output of helm template to lbctl",
    ),
    (r"\{[{%]", "a Jinja template (Ansible)", "render it, for example with ansible.builtin.template, and check the result"),
    (r"^ENC\[", "a value encrypted with SOPS", "pipe the output of sops decrypt to lbctl"),
    (r"<path:[^>]{1,200}#", "an argocd-vault-plugin placeholder", "pipe the output of argocd-vault-plugin generate to lbctl"),
)


def describe(value: Any) -> tuple[str, str] | None:
    """Return which kind of placeholder a string contains, and how to resolve it."""
    if not isinstance(value, str):
        return None
    for pattern, kind, remedy in _SYNTAXES:
        if re.search(pattern, value):
            return kind, remedy
    return None


def explain(problem: Problem, document: Any) -> Problem:
    """Return the problem, or a warning about the placeholder that causes it."""
    for path, value in walk(document):
        if not _concerns(problem, path):
            continue
        if placeholder := describe(value):
            kind, remedy = placeholder
            code = UNRESOLVED if problem.severity is Severity.ERROR else problem.code
            return not_checked.instead_of(replace(problem, path=path, code=code, remedy=remedy), f"contains {kind}")
    return problem


def _concerns(problem: Problem, path: str) -> bool:
    if problem.code == "request":  # Such problems of a Service have no path.
        return "metallb" in path or path == "spec.loadBalancerIP"
    if problem.code == "unknown-field" or problem.path in {"", "spec"}:
        return False
    return path == problem.path or path.startswith((f"{problem.path}.", f"{problem.path}["))
