"""How every subcommand says that it skipped, sampled or could not know something: a reason each, and a count at the end."""

from __future__ import annotations

from collections.abc import Sequence, Sized
from typing import Final

from config.problem import Problem, Severity
from config.text import join_limited

LABEL: Final = "not checked"
_NAMES_SHOWN: Final = 6


class Unchecked(Problem, frozen=True):
    """A warning whose message says that something was not checked, whatever its code. `reason` is the rest of that message."""

    reason: str = ""


def instead_of(problem: Problem, reason: str) -> Unchecked:
    """Return the warning that the subject of a problem could not be checked."""
    return Unchecked(
        problem.object, problem.path, problem.code, line(reason), problem.remedy, severity=Severity.WARNING, reason=reason
    )


def line(reason: str) -> str:
    """Return the line for one thing that was not checked. The reason names that thing."""
    return f"{LABEL}: {reason}"


def count(things: Sized) -> str:
    """Return the clause that ends a line of totals; empty if all was checked."""
    return f"; {len(things)} {LABEL}" if things else ""


def sentence(names: Sequence[str]) -> str:
    """Return the sentence that counts and names what was not checked; empty if all was checked."""
    if not names:
        return ""
    distinct = list(dict.fromkeys(names))
    return f"{len(names)} {LABEL}: {join_limited(distinct, _NAMES_SHOWN)}."
