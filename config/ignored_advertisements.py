"""The advertisements that a speaker ignores because of an error, and the annotation in which it publishes them. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from config.compile import LISTED_MAX, Compiled
from config.problem import Problem, Severity
from config.rules import OWN_PREFIX

ANNOTATION: Final = f"{OWN_PREFIX}ignored-advertisements"


def find(compiled: Compiled) -> Mapping[str, Problem]:
    """Return an error of each advertisement that has no version in effect, by `Kind/name`."""
    ignored: dict[str, Problem] = {}
    for problem in compiled.problems:
        ref = problem.object
        is_ignored = problem.severity is Severity.ERROR and ref not in compiled.valid
        if is_ignored and ref.kind in {"BGPAdvertisement", "L2Advertisement"} and len(ignored) < LISTED_MAX:
            ignored.setdefault(f"{ref.kind}/{ref.name}", problem)
    return ignored
