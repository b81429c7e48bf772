"""Formats the results of measure.py: full tables for the terminal, and a summary for a Markdown page."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from tests.simulation.memberlist.measure import LOSSES, SIZES, STALLS_S, Cell, Lines
from tests.simulation.memberlist.profiles import ALL

BEGIN: Final = "<!-- simulation: written by python -m tests.simulation -->"
END: Final = "<!-- simulation: end -->"


def percentile(values: Sequence[float], share: float) -> float:
    """Return the smallest value that `share` of the values do not exceed (nearest rank)."""
    return sorted(values)[max(0, math.ceil(share * len(values)) - 1)]


def markdown(lines: Lines) -> str:
    """Return all tables."""
    parts = [_crashes(lines, loss) for loss in LOSSES]
    parts += [_steady(lines), _stalls(lines)]
    return "\n\n".join(part for part in parts if part)


def summary(lines: Lines) -> str:
    """Return one row per profile for each kind of measurement."""
    crashes, steady, stalls = [], [], []
    for profile in ALL:
        if found := _rows((Cell("crash", profile, n, loss) for n in SIZES for loss in LOSSES), lines):
            times = {(cell.n, cell.loss): [time for line in some for time in line["all"]] for cell, some in found}
            by_size = [f"{percentile(one, 0.5):.2f} / {max(one):.2f}" if (one := times.get((n, 0))) else "" for n in SIZES]
            worst = max(map(max, times.values()))
            crashes.append([profile, *by_size, f"{worst:.2f}", f"{_total(found, 'wrong_deaths'):g}"])
        if found := _rows((Cell("steady", profile, n, loss) for n in SIZES for loss in LOSSES), lines):
            packets, size = ([_per_node(some, key) for _, some in found] for key in ("packets_per_s", "bytes_per_s"))
            suspicions = max(_total([one], "suspicions") / _total([one], "node_hours") for one in found)
            traffic = (f"{min(values):.0f} to {max(values):.0f}" for values in (packets, size))
            counts = f"{_total(found, 'wrong_deaths'):g} in {_total(found, 'node_hours'):.0f} node-hours"
            steady.append([profile, *traffic, f"{suspicions:.1f}", counts])
        by_stall = [_rows((Cell("stall", profile, n, 0.0, stall_s) for n in SIZES), lines) for stall_s in STALLS_S]
        if any(by_stall):
            stalls.append([profile, *(f"{_total(one, 'wrong_deaths'):g} of {_total(one, 'stalls'):g}" for one in by_stall)])
    lossy = f"{max(LOSSES):.0%} loss"
    parts = (
        _table(
            "**Crash:** seconds until all survivors know, as median / maximum without packet loss.",
            ["profile", *(f"{n} members" for n in SIZES), f"maximum with up to {lossy}", "false positives"],
            crashes,
        ),
        _table(
            f"**Steady state:** per member, across all sizes and up to {lossy}.",
            ["profile", "packets/s", "bytes/s", "most suspicions per hour", "false positives"],
            steady,
        ),
        _table("**Stall:** false positives by length of the stall.", ["profile", *(f"{one:g} s" for one in STALLS_S)], stalls),
    )
    return "\n\n".join(filter(None, parts))


def _total(found: Iterable[tuple[Cell, Sequence[Mapping[str, Any]]]], key: str) -> float:
    return sum(line[key] for _, some in found for line in some)


def _per_node(found: Sequence[Mapping[str, Any]], key: str) -> float:
    """Return the mean of a rate, weighted by node-hours."""
    return sum(line[key] * line["node_hours"] for line in found) / sum(line["node_hours"] for line in found)


def _rows(cells: Iterable[Cell], lines: Lines) -> list[tuple[Cell, Sequence[Mapping[str, Any]]]]:
    return [(cell, lines[cell]) for cell in cells if cell in lines]


def _table(title: str, head: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    if not rows:
        return ""
    lines = [title, "", "| " + " | ".join(head) + " |", "|" + "---|" * len(head)]
    return "\n".join([*lines, *("| " + " | ".join(row) + " |" for row in rows)])


def _seeds(lines: Sequence[Mapping[str, Any]]) -> str:
    """Return the seeds as ranges."""
    seeds = sorted(line["seed"] for line in lines)
    ranges: list[list[int]] = []
    for seed in seeds:
        if ranges and seed == ranges[-1][1] + 1:
            ranges[-1][1] = seed
        else:
            ranges.append([seed, seed])
    return ", ".join(f"{low}" if low == high else f"{low}-{high}" for low, high in ranges)


def _crashes(lines: Lines, loss: float) -> str:
    rows = []
    for cell, found in _rows((Cell("crash", profile, n, loss) for profile in ALL for n in SIZES), lines):
        first = [time for line in found for time in line["first"]]
        everyone = [time for line in found for time in line["all"]]
        figures = [
            f"{value:.2f}"
            for times in (first, everyone)
            for value in (*(percentile(times, q) for q in (0.5, 0.99)), max(times))
        ]
        wrong = sum(line["wrong_deaths"] for line in found)
        rows.append([cell.profile, str(cell.n), *figures, str(wrong), str(len(first)), _seeds(found)])
    head = ["profile", "N", "first p50", "p99", "max", "all p50", "p99", "max", "false positives", "crashes", "seeds"]
    return _table(f"Crash, {loss:.0%} packet loss. Seconds until the first and until all survivors know.", head, rows)


def _steady(lines: Lines) -> str:
    rows = []
    for cell, found in _rows((Cell("steady", p, n, loss) for p in ALL for n in SIZES for loss in LOSSES), lines):
        hours = sum(line["node_hours"] for line in found)
        packets, size = _per_node(found, "packets_per_s"), _per_node(found, "bytes_per_s")
        wrong = sum(line["wrong_deaths"] for line in found)
        rows.append(
            [
                cell.profile,
                str(cell.n),
                f"{cell.loss:.0%}",
                f"{packets:.1f}",
                f"{size:.0f}",
                f"{sum(line['suspicions'] for line in found) / hours:.2f}",
                str(wrong),
                f"{100 * wrong / hours:.1f}",
                f"{hours:.1f}",
                _seeds(found),
            ]
        )
    head = ["profile", "N", "loss", "packets/s", "payload B/s", "suspicions per node-hour", "false positives"]
    head += ["per 100 node-hours", "node-hours", "seeds"]
    return _table("Steady state: traffic per member, and false positives.", head, rows)


def _stalls(lines: Lines) -> str:
    rows = []
    for cell, found in _rows((Cell("stall", p, n, 0.0, s) for p in ALL for n in SIZES for s in STALLS_S), lines):
        stalls, pairs = sum(line["stalls"] for line in found), sum(line["pairs"] for line in found)
        wrong, reports = sum(line["wrong_deaths"] for line in found), sum(line["wrong_reports"] for line in found)
        rows.append(
            [cell.profile, str(cell.n), f"{cell.stall_s:g}", str(stalls), str(wrong), f"{reports / pairs:.2%}", _seeds(found)]
        )
    head = ["profile", "N", "stall s", "stalls", "false positives", "observers that believed one", "seeds"]
    return _table("Stall: each process is stopped once a minute while its kernel keeps running.", head, rows)


def write(page: Path, lines: Lines, about: str) -> None:
    """Write the summary between the two markers of a page; raise ValueError if they are missing."""
    text = page.read_text()
    before, begin, rest = text.partition(BEGIN)
    _, end, after = rest.partition(END)
    if not begin or not end:
        raise ValueError(f"{page} has no place for the tables: a line {BEGIN!r} and below it a line {END!r}")
    page.write_text(f"{before}{BEGIN}\n\n{summary(lines)}\n\n{about}\n\n{END}{after}")
