"""Parses a pool's IP retention annotations. Pure.

A Service requests retention with `keep-address-for`. Its pool limits the duration, and who can request the IP meanwhile.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from config.check import show
from config.model import RetentionPolicy
from config.problem import Finding
from config.text import TextError, quoted
from config.values import parse_duration

KEEP_AT_MOST: Final = "lb.metallb-py.io/keep-addresses-at-most"
"""Maximum retention, as a duration; 0s disables it."""
KEPT_FOR: Final = "lb.metallb-py.io/kept-addresses-for"
"""Who can request a retained IP explicitly."""
ANYBODY: Final = "anybody"
NAMESPACE: Final = "namespace"


def read(annotations: Mapping[str, str]) -> RetentionPolicy:
    """Parse annotations that have passed validation."""
    at_most = annotations.get(KEEP_AT_MOST)
    max_s = None if at_most is None else parse_duration(at_most.strip())
    return RetentionPolicy(max_s, own_namespace=annotations.get(KEPT_FOR) == NAMESPACE)


def findings(annotations: Mapping[str, str]) -> Iterator[Finding]:
    """Yield what is wrong with the annotations."""
    at_most = annotations.get(KEEP_AT_MOST)
    kept_for = annotations.get(KEPT_FOR, ANYBODY)
    if at_most is not None:
        remedy = "use a duration such as 1h, 0s to disable retention, or remove the annotation"
        try:
            if parse_duration(at_most.strip()) < 0:
                yield Finding(_path(KEEP_AT_MOST), "duration", f"{quoted(at_most)} is negative", remedy, show(at_most))
        except TextError as problem:
            yield Finding(_path(KEEP_AT_MOST), "duration", problem.message, remedy, show(at_most))
    if kept_for not in {ANYBODY, NAMESPACE}:
        remedy = f"use {NAMESPACE} or {ANYBODY}"
        yield Finding(_path(KEPT_FOR), "enum", f"unknown value {quoted(kept_for)}", remedy, show(kept_for))


def _path(annotation: str) -> str:
    return f'metadata.annotations["{annotation}"]'
