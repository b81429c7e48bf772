"""Parses a pool's IP retention annotation. Pure.

A Service requests retention with `keep-address-for`. Its pool limits the duration.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from config.check import show
from config.problem import Finding
from config.text import TextError, quoted
from config.values import parse_duration

KEEP_AT_MOST: Final = "lb.metallb-py.io/keep-addresses-at-most"
"""Maximum retention, as a duration; 0s disables it."""


def read(annotations: Mapping[str, str]) -> float | None:
    """Return the maximum retention in seconds, from annotations that have passed validation."""
    at_most = annotations.get(KEEP_AT_MOST)
    return None if at_most is None else parse_duration(at_most.strip())


def findings(annotations: Mapping[str, str]) -> Iterator[Finding]:
    """Yield what is wrong with the annotation."""
    at_most = annotations.get(KEEP_AT_MOST)
    if at_most is not None:
        path = f'metadata.annotations["{KEEP_AT_MOST}"]'
        remedy = "use a duration such as 1h, 0s to disable retention, or remove the annotation"
        try:
            if parse_duration(at_most.strip()) < 0:
                yield Finding(path, "duration", f"{quoted(at_most)} is negative", remedy, show(at_most))
        except TextError as problem:
            yield Finding(path, "duration", problem.message, remedy, show(at_most))
