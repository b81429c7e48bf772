"""Formats text, tables, JSON and YAML. Text is escaped, and wrapped only on a terminal."""

from __future__ import annotations

import json
import re
import shutil
import sys
import textwrap
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import yaml

from config.text import MESSAGE_MAX, sanitize

LAST_COLUMN_MIN: Final = 24
"""The minimum width of a table's last column."""
COLUMNS_MIN: Final = 80


def _columns() -> int:
    """Return the width to wrap at; 0 if the output is piped."""
    return max(COLUMNS_MIN, shutil.get_terminal_size().columns) if sys.stdout.isatty() else 0


def format_message(text: str, indent: str = "  ", longest: int = MESSAGE_MAX) -> str:
    """Return a message, escaped and wrapped to the terminal. A `command` stays on one line, so that it can be pasted."""
    line = sanitize(text, longest)
    columns = _columns()
    if not columns:
        return line
    # textwrap does not break at a NUL, and sanitize() has left none in the text.
    joined, commands = re.subn(r"`[^`]*`", lambda command: command[0].replace(" ", "\0"), line)
    wrapped = textwrap.fill(joined, columns, subsequent_indent=indent, break_on_hyphens=False, break_long_words=not commands)
    return wrapped.replace("\0", " ")


def format_table(headers: Sequence[str], rows: Iterable[Sequence[object]], *, wide: bool = False) -> str:
    """Return a table. On a terminal the last column wraps and long names are truncated, unless `wide`."""
    columns = _columns()
    wide = wide or not columns
    cells = [tuple(headers)]
    cells += [_escaped(row) for row in rows]
    widths = []  # Of all columns but the last.
    for column in range(len(headers) - 1):
        lengths = [len(row[column]) for row in cells]
        widths.append(max(lengths))
    while not wide and _last_column_start(widths) > columns - LAST_COLUMN_MIN:
        widest = widths.index(max(widths))
        widths[widest] -= 1
    start = _last_column_start(widths)
    lines = []
    for row in cells:
        padded = "".join(_padded(cell, width) for cell, width in zip(row, widths, strict=False))
        last = [row[-1]] if wide else textwrap.wrap(row[-1], columns - start, break_on_hyphens=False)
        first_line, *more_lines = last or [""]
        lines.append(f"{padded}{first_line}".rstrip())
        lines += [" " * start + line for line in more_lines]
    return "\n".join(lines)


def _escaped(row: Sequence[object]) -> tuple[str, ...]:
    return tuple(sanitize(str(value), MESSAGE_MAX) for value in row)


def _last_column_start(widths: Sequence[int]) -> int:
    return sum(widths) + 2 * len(widths)


def _padded(cell: str, width: int) -> str:
    """Return a cell, truncated or padded to its column's width, and the gap after it."""
    text = sanitize(cell, width) if cell else ""
    return f"{text:{width}}  "


def format_data(value: Any, output: str, indent: int | None = 2) -> str:
    """Return a value as JSON or YAML."""
    plain = _plain(value)
    if output == "yaml":
        text: str = yaml.safe_dump(plain, sort_keys=False, allow_unicode=False, width=10**6)
        return text.rstrip("\n")
    return json.dumps(plain, indent=indent)


def _plain(value: Any) -> Any:
    if isinstance(value, Mapping):
        return {str(key): _plain(member) for key, member in value.items()}
    if isinstance(value, (tuple, list, set, frozenset)):
        return [_plain(member) for member in value]
    if value is None or isinstance(value, (bool, int, float)):
        return value
    return str(value)
