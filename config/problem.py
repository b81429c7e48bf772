"""Validation problems of configuration objects.

config.compile produces them; the daemons (logs, Events, /status) and `lbctl check` display them. They are values rather than
exceptions, so all are collected.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum

import msgspec

from config.model import ObjectRef
from config.text import MESSAGE_MAX, SHOWN_MAX, sanitize


class Severity(StrEnum):
    """An error makes a revision of an object unusable; a warning does not."""

    ERROR = "error"
    WARNING = "warning"


class Finding(msgspec.Struct, frozen=True):
    """A problem inside one object, before the object's name is added.

    `path` is a JSON path without the leading `$.`, such as `spec.addresses[0]`; `value` is the offending value as JSON text
    (shortened), or empty where something is missing. `summary` is the message that other tools expect in errorSummary, where it
    differs from the message.
    """

    path: str
    code: str
    message: str
    remedy: str
    value: str = ""
    severity: Severity = Severity.ERROR
    summary: str = ""


class Problem(msgspec.Struct, frozen=True):
    """A Finding attached to its object.

    The strings contain user input and are displayed in many places, so they are truncated and escaped here.
    """

    object: ObjectRef
    path: str
    code: str
    message: str
    remedy: str
    value: str = ""
    severity: Severity = Severity.ERROR
    summary: str = ""

    def __post_init__(self) -> None:
        for name, longest in (("path", SHOWN_MAX), ("value", SHOWN_MAX), ("message", MESSAGE_MAX), ("remedy", MESSAGE_MAX)):
            msgspec.structs.force_setattr(self, name, sanitize(getattr(self, name), longest))

    @classmethod
    def of(cls, ref: ObjectRef, finding: Finding) -> Problem:
        """Add the name of the object to a finding."""
        return cls(
            ref, finding.path, finding.code, finding.message, finding.remedy, finding.value, finding.severity, finding.summary
        )

    def __str__(self) -> str:
        return f"{_describe(self)} ({self.remedy})" if self.remedy else _describe(self)


SUMMARY_PREFIX = "configuration error: "
SUMMARY_LENGTH_MAX = 32768
"""The longest message that the schema of conditions allows."""


def error_summary(problems: Iterable[Problem]) -> str:
    """Return the errors among the problems as ConfigurationState shows them: sorted and joined; empty without errors."""
    errors = [problem for problem in problems if problem.severity is Severity.ERROR]
    texts = {error.summary or _describe(error) for error in errors}
    lines = [SUMMARY_PREFIX + text for text in sorted(texts)]
    whole = "\n".join(lines)
    if len(whole) <= SUMMARY_LENGTH_MAX:
        return whole
    note = "\nand more"
    truncated = whole[: SUMMARY_LENGTH_MAX - len(note)]
    complete_lines, _, _ = truncated.rpartition("\n")
    return complete_lines + note


def _describe(problem: Problem) -> str:
    parts = (str(problem.object), problem.path, problem.message)
    return ": ".join(part for part in parts if part)


def as_json(problem: Problem) -> dict[str, str]:
    """Return the problem as a JSON object: /status of the daemons and `lbctl check -o json` share this form."""
    return {
        "object": str(problem.object),
        "path": problem.path,
        "code": problem.code,
        "value": problem.value,
        "message": problem.message,
        "remedy": problem.remedy,
        "severity": problem.severity.value,
    }
