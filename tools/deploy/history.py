"""Infers from Helm's history what a values file has last deployed, where the clone has no record of it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from tools.deploy import merge
from tools.deploy.cluster import Document

UNKNOWN: Final = object()
"""It equals no value, so the merge reports a conflict."""


@dataclass(frozen=True, slots=True)
class Revision:
    """An earlier state of the release. `made_at` is Unix time."""

    made_at: float
    values: Document


def last_deployed(file: Document, edited_at: float, release: Document, revisions: Sequence[Revision]) -> Document:
    """Return the base for the merge. It has only the file's keys, so the merge removes no others."""
    last: Document = {}
    for key, _, in_file, in_release in merge.aligned((), {}, file, release):
        if in_file is merge.UNSET:
            continue
        times = [revision.made_at for revision in revisions if merge.same(merge.get(revision.values, key), in_file)]
        if times and edited_at < max(times):
            merge.put(last, key, in_file)  # The release has had this value, and the file has not changed since.
        elif in_file is None:
            continue  # A new null removes the value.
        elif times or _lacks_keys(in_file, in_release):
            merge.put(last, key, UNKNOWN)  # Either the user takes something back, or somebody else has changed the release.
        else:
            merge.put(last, key, in_release)
    return last


def _lacks_keys(in_file: Any, in_release: Any) -> bool:
    return isinstance(in_file, dict) and isinstance(in_release, dict) and not in_release.keys() <= in_file.keys()
