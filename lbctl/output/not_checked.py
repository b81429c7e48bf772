"""How every subcommand says that it skipped, sampled or could not know something: a reason each, and a count at the end."""

from __future__ import annotations

from collections.abc import Sequence, Sized
from typing import Final

from config.text import join_limited

LABEL: Final = "not checked"
_NAMES_SHOWN: Final = 6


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
