"""Infers from Helm's history what the clone's record lacks: what a values file has last deployed, and who has set a value."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from tools.deploy import merge
from tools.deploy.cluster import Document

UNKNOWN: Final = object()
"""Stands for a last deployed value that cannot be inferred. It equals no value, so the merge reports a conflict."""
BY_HAND: Final = ("Install complete", "Upgrade complete", "Rollback to ")
"""How Helm's own descriptions of a revision begin."""


@dataclass(frozen=True, slots=True)
class Revision:
    """An earlier state of the release. `made_at` is Unix time."""

    made_at: float
    values: Document


def last_deployed(file: Document, edited_at: float, release: Document, revisions: Sequence[Revision]) -> Document:
    """Infer what the file last deployed, as the base of the merge. It has only the file's keys, so no others are removed."""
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


def description(file: Document) -> str:
    """Return the description of a revision that deploys a file. It tells other clones whether theirs has the same values."""
    digest = hashlib.sha256(json.dumps(file, sort_keys=True).encode()).hexdigest()
    return f"make deploy of values {digest[:12]}"


def last_revision_of(file: Document, descriptions: Mapping[int, str]) -> int:
    """Return the last revision that has deployed these values, from any clone; 0 if there is none."""
    own = description(file)
    return max((number for number, text in descriptions.items() if text == own), default=0)


def may_come_from_another_file(revision_description: str, file: Document) -> bool:
    """Return whether a revision is known neither as the work of Helm by hand, nor as that of this file."""
    return revision_description != description(file) and not revision_description.startswith(BY_HAND)


def has_failed(revision_description: str) -> bool:
    """Return whether Helm has replaced a revision's description with an error, such as `Upgrade "metallb" failed: …`."""
    return '" failed: ' in revision_description


def revision_that_set(key: merge.Key, values_by_revision: Mapping[int, Document]) -> int:
    """Return the oldest of these revisions since which a key has had its current value."""
    origin, *earlier = sorted(values_by_revision, reverse=True)
    current = merge.get(values_by_revision[origin], key)
    for number in earlier:
        if not merge.same(merge.get(values_by_revision[number], key), current):
            break
        origin = number
    return origin
