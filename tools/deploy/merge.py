"""The three-way merge of Helm values: the file as it was last deployed, the file now, and the release."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from typing import Any, Final

from tools.deploy.cluster import Document

UNSET: Final = object()
"""In place of a missing key. A null is a value: it removes the chart's default."""
EVERY_KEY: Final = "1"
"""The word in make's OVERWRITE variable that stands for all values of the file."""
ATOMIC: Final = frozenset({("speaker", "nodeSelector"), ("controller", "nodeSelector")})
"""The maps that count as one value, as they do in Kubernetes. A mixture of two selectors may match no node."""
MAY_HOLD_SECRETS: Final = frozenset({"extraEnv", "extraContainers", "secretValue"})

Key = tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Difference:
    """A key whose value in the file is not that of the release."""

    key: Key
    in_release: Any
    in_file: Any

    @property
    def name(self) -> str:
        """The key as the manual writes it."""
        return ".".join(self.key)

    def as_change(self) -> str:
        """Return the line for a value that the file replaces."""
        return f"{self.name}: {self._shown(self.in_release)} → {self._shown(self.in_file)}"

    def as_comparison(self) -> str:
        """Return the line with both values."""
        return f"{self.name}: {self._shown(self.in_release)} in the release, {self._shown(self.in_file)} in the file"

    def _shown(self, value: Any) -> str:
        """Return a value as text, unless it may hold a secret: the text may end up in a CI job's log."""
        if value is UNSET:
            return "(unset)"
        text = json.dumps(value)
        has_secret = any(word in self.key or f'"{word}"' in text for word in MAY_HOLD_SECRETS)
        return "(not shown)" if value and has_secret else text


@dataclass(slots=True)
class Merge:
    """The values that the release will have, and how each difference was settled."""

    values: Document = field(default_factory=dict)
    changed: list[Difference] = field(default_factory=list)
    kept: list[Difference] = field(default_factory=list)
    conflicts: list[Difference] = field(default_factory=list)


def three_way(
    last: Document, file: Document, release: Document, overwrite: Collection[str] = (), disputed: Collection[Key] = ()
) -> Merge:
    """Apply to the release what has changed in the file since `last`. For the keys in `overwrite`, the file wins.

    The `disputed` keys are conflicts even if the file seems unchanged, because it may have been changed and changed back.
    """
    merge = Merge()
    for key, in_last, in_file, in_release in aligned((), last, file, release):
        difference = Difference(key, in_release, in_file)
        is_in_a_file = in_file is not UNSET or in_last is not UNSET
        is_overwritten = is_in_a_file and (difference.name in overwrite or EVERY_KEY in overwrite)
        if key in disputed and difference.name in overwrite:
            is_overwritten = True
        is_new_null = in_file is None and in_last is UNSET
        chosen = in_release
        if same(in_file, in_release):
            if is_in_a_file:
                chosen = in_file
        elif is_overwritten or is_new_null or same(in_last, in_release):
            chosen = in_file
            merge.changed.append(difference)
        elif same(in_last, in_file) and key not in disputed:
            merge.kept.append(difference)
        else:
            merge.conflicts.append(difference)
        put(merge.values, key, chosen)
    return merge


def aligned(key: Key, last: Any, file: Any, release: Any) -> Iterator[tuple[Key, Any, Any, Any]]:
    """Yield each key with its three values. A section that the file sets to null is one value."""
    sides = (last, file, release)
    are_sections = all(isinstance(side, dict | None) or side is UNSET for side in sides)
    sections = [side if isinstance(side, dict) else {} for side in sides]
    if key and (key in ATOMIC or file is None or not are_sections or not any(sections)):
        yield key, last, file, release
        return
    for name in sections[1] | sections[2] | sections[0]:  # The file's keys in their order, then the release's, then the rest.
        yield from aligned((*key, name), *(section.get(name, UNSET) for section in sections))


def same(first: Any, second: Any) -> bool:
    """Return whether two values are equal but for nulls and empty maps, which Helm drops when it reuses values."""
    return bool(_without_nulls(first) == _without_nulls(second))


def _without_nulls(value: Any) -> Any:
    if value is UNSET:
        return None
    if not isinstance(value, dict):
        return value
    cleaned = {name: _without_nulls(inner) for name, inner in value.items()}
    return {name: inner for name, inner in cleaned.items() if inner is not None} or None


def get(document: Any, key: Key) -> Any:
    """Return the value of a key, or UNSET."""
    for name in key:
        document = document.get(name, UNSET) if isinstance(document, dict) else UNSET
    return document


def put(document: Document, key: Key, value: Any) -> None:
    """Set a key, and create its sections. UNSET changes nothing."""
    if value is UNSET:
        return
    for name in key[:-1]:
        if not isinstance(document.get(name), dict):
            document[name] = {}
        document = document[name]
    document[key[-1]] = value
