"""Reads the IP quotas of Namespaces. A mistyped quota never lifts the limit. Pure; the controller and lbctl both use it."""

from __future__ import annotations

from collections.abc import Iterator

from config import known_annotations
from config.model import ObjectRef
from config.problem import Problem
from config.text import TextError
from controller.observe import MAX_ADDRESSES, our_annotations, quota
from metallb_py.kube.objects import Namespace


def in_effect(namespace: Namespace, last_valid: int | None = None) -> int | None:
    """Return how many IPs a namespace may hold; None for no limit."""
    try:
        limit = quota(namespace)
    except TextError:
        return last_valid or 0
    if limit is not None:
        return limit
    misspellings = known_annotations.misspelled("Namespace", our_annotations(namespace))
    is_misspelled = any(meant == MAX_ADDRESSES for _, meant in misspellings)
    return last_valid if is_misspelled else None


def problems(namespace: Namespace) -> Iterator[Problem]:
    """Yield the mistakes in a Namespace's annotations: a misspelled key, or a quota that is not a number."""
    ref = ObjectRef("Namespace", "", namespace.metadata.name)
    for finding in known_annotations.unknown(ref.kind, namespace.metadata.annotations or {}):
        yield Problem.of(ref, finding)
    try:
        quota(namespace)
    except TextError as error:
        effect = "the last valid quota stays in effect, or 0 if the controller knows none"
        yield Problem(ref, "", "format", f"{error.message}; {effect}", error.remedy)
