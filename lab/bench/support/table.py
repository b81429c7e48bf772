"""How benchmarks print their results: as Markdown tables, which can be pasted into the manual.

A Report has a line for each result, with its target. Samples and by_column() have a column for each product, and
by_measure() has one for each measure.
"""

from __future__ import annotations

import itertools
import math
import os
import sys
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from statistics import median_high
from typing import Final

from lab.bench.support.host_load import HostLoad

NOT_RUN: Final = "not run"


@dataclass(frozen=True, slots=True)
class Row:
    """One result. `shares` are the measured values divided by their targets, so up to 1 passes; empty without a target."""

    what: str
    measured: str
    target: str = ""
    shares: tuple[float, ...] = ()

    @property
    def kept(self) -> bool:
        """Whether all targets are met."""
        return all(share <= 1 for share in self.shares)

    @property
    def verdict(self) -> str:
        """Whether the targets are met, in a word. It is empty without `shares`."""
        if not self.shares:
            return ""
        return "kept" if self.kept else "MISSED"


class Report:
    """Prints each result as soon as it is measured, with the host's load meanwhile."""

    def __init__(self) -> None:
        self.rows: list[Row] = []
        self._host_load = HostLoad()
        print(head("benchmark", "result", "target", "verdict", f"host with {os.cpu_count()} cores"), flush=True)

    def add(self, what: str, measured: str, target: str = "", *shares: float) -> None:
        """Print a result, from the fields of a Row."""
        row = Row(what, measured, target, shares)
        self.rows.append(row)
        print(line(what, measured, target, row.verdict, str(self._host_load)), flush=True)


class Samples:
    """The values of repeated runs. str() gives their table."""

    def __init__(self, title: str = "") -> None:
        self._title = title
        self._values: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
        self._host_load = HostLoad()

    def add(self, row: str, column: str, value: float) -> None:
        """Keep a value, and show it on standard error."""
        self._values[column][row].append(value)
        print(f"{row}, {column}: {_text(value)} ({self._host_load})", file=sys.stderr, flush=True)

    def __str__(self) -> str:
        columns = {}
        for column, rows in self._values.items():
            columns[column] = {row: spread(values) for row, values in rows.items()}
        return by_column(self._title, columns)


def line(*cells: str) -> str:
    """Return a line of a table."""
    return f"| {' | '.join(cells)} |"


def head(*cells: str) -> str:
    """Return the first two lines of a table."""
    return f"{line(*cells)}\n|{'---|' * len(cells)}"


def by_column(title: str, columns: Mapping[str, Mapping[str, object]]) -> str:
    """Return a table from the named values of each column."""
    lines = [head(title, *columns)]
    for row in dict.fromkeys(itertools.chain(*columns.values())):
        cells = [_text(column.get(row, NOT_RUN)) for column in columns.values()]
        lines.append(line(row, *cells))
    return "\n".join(lines) + "\n"


def by_measure(title: str, events: Mapping[str, Mapping[str, Mapping[str, str]]]) -> str:
    """Return a table from each event's products and their named figures. Only an event's first line names it."""
    measures = dict.fromkeys(name for products in events.values() for figures in products.values() for name in figures)
    lines = [head(title, "load balancer", *measures)]
    for event, products in events.items():
        for label, product in itertools.zip_longest([event], products, fillvalue=""):
            cells = [products[product].get(name, "") for name in measures]
            lines.append(line(label, product, *cells))
    return "\n".join(lines) + "\n"


def spread(values: Iterable[float], unit: str = "", form: str = "") -> str:
    """Return the median, with the range if the values differ. Two values give only their range.

    Of two middle values, the higher one counts.
    """
    ordered = sorted(values)
    if not ordered:
        return NOT_RUN
    middle = median_high(ordered)
    text = _text(middle, form)
    if unit and math.isfinite(middle):
        text += f" {unit}"
    lowest = _text(ordered[0], form)
    highest = _text(ordered[-1], form)
    if lowest == highest:
        return text
    if len(ordered) == 2:
        return f"{lowest} to {text}"
    return f"{text} ({lowest} to {highest})"


def _text(value: object, form: str = "") -> str:
    if not isinstance(value, int | float):
        return str(value)
    if math.isinf(value):
        return "no recovery"
    if form:
        return format(value, form)
    return f"{value:,.0f}" if abs(value) >= 100 else f"{round(value, 3):.4g}"
