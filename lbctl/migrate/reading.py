"""Reads a foreign document, and tracks which of its fields were used.

Unused fields are reported as having no equivalent, so one that a converter forgot, or that a newer version added, is never
silently lost.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from config.check import JSON_NAMES
from config.model import ObjectRef
from config.problem import Problem, Severity
from lbctl.documents.trees import reference

NO_COUNTERPART: Final = "no-counterpart"
PATTERN: Final = re.compile(r"[-\w.:@]+\*?", re.ASCII)
"""An interface name, or a prefix followed by *."""
TTL_MAX: Final = 255
ENVELOPE_FIELDS: Final = ("apiVersion", "kind", "metadata", "status")


@dataclass(slots=True)
class FieldReader:
    """A mapping in a document that tracks which fields were read. Nested readers share its notes.

    `path` is its position in the document, as in the messages of `lbctl check`.
    """

    ref: ObjectRef
    value: Mapping[str, Any]
    path: str = ""
    notes: list[Problem] = field(default_factory=list)
    _read: set[str] = field(default_factory=set)
    _inside: dict[str, FieldReader] = field(default_factory=dict)

    def get[T](self, name: str, default: T) -> T:
        """Return a field, or `default` if it is absent or has another type. A number is accepted as a string."""
        self._read.add(name)
        value = self.value.get(name)
        if value is None:
            return default
        if isinstance(default, str) and isinstance(value, int | float) and not isinstance(value, bool):
            value = str(value)
        if isinstance(value, type(default)):
            return value
        wanted = JSON_NAMES.get(type(default), "text")
        got = JSON_NAMES.get(type(value), "text")
        self.warn(name, f"expected {wanted}, got {got}", f"change it to {wanted}", "type")
        return default

    def inner(self, name: str) -> FieldReader:
        """Return the mapping in a field; an empty one if it is absent."""
        return self._nested(self.get(name, dict[str, Any]()), self._path(name))

    def each(self, name: str) -> Iterator[FieldReader]:
        """Yield the mappings in a list."""
        for index, element in enumerate(self.get(name, list[Any]())):
            path = f"{self._path(name)}[{index}]"
            if isinstance(element, Mapping):
                yield self._nested(element, path)
            else:
                self.notes.append(Problem(self.ref, path, "type", "must be an object", "use a YAML mapping"))

    def strings(self, name: str) -> list[str]:
        """Return the strings in a list. A single string counts as a list."""
        value = self.value.get(name)
        self._read.add(name)
        elements = value if isinstance(value, list) else [value]
        return [str(element) for element in elements if element is not None]

    def interfaces(self, name: str) -> list[str]:
        """Convert interface regular expressions to patterns. If one cannot be converted, return none (all interfaces)."""
        patterns = []
        for expression in self.strings(name):
            unanchored = expression.removeprefix("^").removesuffix("$")
            pattern = re.sub(r"(\[0-9\]|\\d|\.)[*+]$", "*", unanchored)  # Any digits or characters at the end become *.
            if not PATTERN.fullmatch(pattern):
                self.warn(
                    name,
                    f"{expression} cannot be converted to a pattern, so all interfaces are used",
                    "list them, or use a pattern such as eth*",
                )
                return []
            patterns.append(pattern)
        return patterns

    def fields(self, names: Mapping[str, str]) -> dict[str, Any]:
        """Return the fields that only need renaming. `names` maps foreign names to ours."""
        self._read |= names.keys()
        return {ours: self.value[theirs] for theirs, ours in names.items() if self.value.get(theirs) is not None}

    def ignore(self, *names: str) -> None:
        """Mark irrelevant fields as read."""
        self._read |= set(names)

    def warn(self, name: str, message: str, remedy: str, code: str = NO_COUNTERPART) -> None:
        """Add a note about a field, and count the field as read."""
        self._read.add(name)
        self.notes.append(Problem(self.ref, self._path(name), code, message, remedy, severity=Severity.WARNING))

    def skip(self, name: str, message: str = "has no equivalent") -> None:
        """Add a note that a field was not converted."""
        self.warn(name, message, "it was skipped; check whether you need it")

    def multihop(self, name: str) -> bool:
        """Return whether a TTL allows several hops. A BGPPeer cannot limit their number."""
        hops = self.get(name, 1)
        if 1 < hops < TTL_MAX:
            self.skip(name, f"the limit of {hops} hops has no equivalent")
        return hops > 1

    def finish(self) -> list[Problem]:
        """Return all notes, with one for every field that was not read."""
        for name in self.value:
            if name not in self._read:
                self.skip(name)
        for nested in self._inside.values():
            nested.finish()
        return self.notes

    def _nested(self, value: Mapping[str, Any], path: str) -> FieldReader:
        return self._inside.setdefault(path, FieldReader(self.ref, value, path, self.notes))

    def _path(self, name: str) -> str:
        return ".".join(filter(None, (self.path, name)))


def reader_for(document: Mapping[str, Any]) -> FieldReader:
    """Return a reader for a whole object, ignoring its metadata and status."""
    reader = FieldReader(reference(document), document)
    reader.ignore(*ENVELOPE_FIELDS)
    return reader


def by_kind(documents: Sequence[Mapping[str, Any]], kind: str) -> list[FieldReader]:
    """Return a reader for each object of a kind."""
    return [reader_for(document) for document in documents if document.get("kind") == kind]
