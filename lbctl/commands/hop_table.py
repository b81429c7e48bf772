"""Prints the path of a packet: a line for each hop, what to do, and the result."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from config.text import LINE_MAX, join_limited
from lbctl.analysis.explain.explanation import Step
from lbctl.analysis.explain.hops import Hop, State
from lbctl.grouping import grouped
from lbctl.output.formats import format_message
from lbctl.output.terminal import colour_status

_STATE_WIDTH: Final = max(len(state.label) for state in State)


def last_line(status: str, summary: str) -> str:
    """Return the result, which also counts the hops that were not checked."""
    return colour_status(format_message(f"{status}  {summary}"))


def rows(hops: Sequence[Hop], remarks: Sequence[Step], width: int, *, wide: bool) -> Iterator[str]:
    """Yield the table of hops. `width` is that of their names. With `wide`, each fact names its source."""
    indent = " " * (2 + width + 2 + _STATE_WIDTH + 2)
    for hop in hops:
        first, *others = [*hop.lines, *(_note(step, wide=wide) for step in hop.notes)] or [""]
        row = format_message(f"  {hop.label:{width}}  {hop.state.label:{_STATE_WIDTH}}  {first}", indent, LINE_MAX)
        yield row[: 2 + width] + colour_status(row[2 + width :])
        yield from (format_message(indent + text, indent, LINE_MAX) for text in others)
    yield from (format_message(f"  {_note(step, wide=wide)}", "    ", LINE_MAX) for step in remarks)


def _note(step: Step, *, wide: bool) -> str:
    source = f" ({step.by})" if wide else ""
    return f"{step.what}: {step.fact}{source}"


def advice(hops: tuple[Hop, ...]) -> Iterator[str]:
    """Yield the guesses, and each way to test the hops that were left out."""
    for hint in dict.fromkeys(hop.hint for hop in hops if hop.hint):
        yield format_message(f"Hint: {hint}")
    untested = grouped((hop.test, hop.label) for hop in hops if hop.test)
    for test, names in untested.items():
        yield format_message(f"To test {join_limited(names, 6)}: {test}.")
