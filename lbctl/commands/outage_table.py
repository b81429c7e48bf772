"""Formats the forecast of `lbctl what-if`, as text and as data."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import asdict
from typing import Any, Final

from config.text import LINE_MAX, join_limited
from lbctl.analysis.outages.forecast import STEPS, Forecast, Row
from lbctl.analysis.outages.groups import groups
from lbctl.analysis.outages.limits import UNKNOWN, Cause
from lbctl.output import not_checked
from lbctl.output.formats import format_message, format_table

SUBJECTS_SHOWN: Final = 5
_TARGETS_SHOWN: Final = 3
_ALL_NAMED_MAX: Final = 15
"""Up to this many rows, nothing is shortened to "and 3 more"."""


def lines(forecast: Forecast, *, wide: bool) -> Iterator[str]:
    """Yield the table, the remedies, and what the forecast does not know."""
    if forecast.other:
        yield format_message(f"Found {forecast.other}. SWITCHED is the outage with metallb-py.", indent="")
        yield ""
    if not forecast.rows:
        yield "No LoadBalancer Services or routes found."
    elif wide:
        yield _table(forecast, _wide_cells(forecast), wide=True)
    else:
        yield from _folded_table(forecast)
    if forecast.savings:
        yield ""
        yield format_message(forecast.savings, indent="")
    yield from _remedies(forecast, wide=wide)
    yield ""
    yield format_message(forecast.caveat, indent="")
    for reason in _assumptions(forecast):
        yield format_message(not_checked.line(reason))


def _causes(forecast: Forecast) -> Iterator[Cause]:
    for row in forecast.rows:
        yield from row.loss.causes
        yield from row.ties


def _assumptions(forecast: Forecast) -> list[str]:
    of_causes = [cause.unchecked for cause in _causes(forecast) if cause.unchecked]
    return list(dict.fromkeys((*forecast.gaps, *forecast.assumptions, *of_causes)))


def unchecked(forecast: Forecast) -> list[str]:
    """Return what the forecast assumes, and each distinct cause of an unknown length. The table shows the latter."""
    unknown = [cause.because for cause in _causes(forecast) if cause.outage == UNKNOWN]
    return [*_assumptions(forecast), *dict.fromkeys(unknown)]


def _folded_table(forecast: Forecast) -> Iterator[str]:
    """Yield a table with a row for each cause. The names are in the last column, which wraps and cuts none."""
    most = _ALL_NAMED_MAX if len(forecast.rows) <= _ALL_NAMED_MAX else SUBJECTS_SHOWN
    uses = Counter(str(row.subject) for row in forecast.rows)
    cells = []
    for group in groups(forecast):
        subjects = [row.subject for row in group.part.rows]
        names = [str(subject) if uses[str(subject)] == 1 else subject.with_namespace for subject in subjects]
        clauses = "; ".join(filter(None, (group.because, group.takeover)))
        text = ": ".join(filter(None, (join_limited(names, most), clauses)))
        cells.append(
            {"OUTAGE": group.outage, "SWITCHED": group.switched, "WORST NODE": group.worst_nodes, "WHAT, AND WHY": text}
        )
    yield _table(forecast, cells, wide=False)
    if len(forecast.rows) > _ALL_NAMED_MAX:
        yield "Add -o wide to see all names."


def _wide_cells(forecast: Forecast) -> list[dict[str, object]]:
    return [
        {
            "NAMESPACE": row.subject.namespace,
            "NAME": row.subject,
            "WORST NODE": forecast.worst_nodes(row),
            "OUTAGE": row.loss.outage,
            "SWITCHED": row.switched and row.switched.loss.outage,
            "BECAUSE": "; ".join(filter(None, (row.because, row.loss.takeover))),
        }
        for row in forecast.by_harm
    ]


def _table(forecast: Forecast, cells: Sequence[dict[str, Any]], *, wide: bool) -> str:
    """Return a table of cells by header, without the columns that say nothing in this forecast."""
    columns = list(cells[0])
    if not forecast.other:
        columns.remove("SWITCHED")
    lacks_room = forecast.other and not wide
    if len(forecast.nodes) == 1 or lacks_room:
        columns.remove("WORST NODE")
    headers = ["TODAY" if column == "OUTAGE" and forecast.other else column for column in columns]
    return format_table(headers, [[row[column] for column in columns] for row in cells], wide=wide)


def _remedies(forecast: Forecast, *, wide: bool) -> Iterator[str]:
    remedies = forecast.remedies
    if remedies:
        yield "\nTo shorten what a switch leaves:" if forecast.other else "\nTo shorten the outages:"
    names_all = wide or len(forecast.rows) <= _ALL_NAMED_MAX
    for remedy, subjects in remedies.items():
        names = join_limited([subject.with_namespace for subject in subjects], len(subjects) if names_all else _TARGETS_SHOWN)
        yield format_message(f"  {names}: {remedy}", indent="    ", longest=len(names) + LINE_MAX)


def as_data(forecast: Forecast) -> dict[str, Any]:
    """Return the forecast for JSON and YAML."""
    return {
        "nodes": forecast.nodes,
        "outages": [_row_data(row, forecast.other) for row in forecast.rows],
        "gaps": forecast.gaps,
        "not_checked": unchecked(forecast),
        "caveat": forecast.caveat,
        "load_balancer": forecast.other or "metallb-py",
    }


def _row_data(row: Row, other: str) -> dict[str, Any]:
    data = row.subject._asdict() | _loss_data(row)
    if row.switched is not None:
        data["remedy"] = f"Switch to metallb-py; {STEPS[other]}." if row.gains else row.switched.loss.weakest_link.remedy
        data["switched"] = _loss_data(row.switched)
    return data


def _loss_data(row: Row) -> dict[str, Any]:
    loss = row.loss
    others = dict.fromkeys((*loss.causes, *row.ties))
    others.pop(loss.weakest_link, None)
    return {
        "node": loss.node,
        "worst_nodes": row.nodes,
        **_cause_data(loss.weakest_link),
        "successors": None if loss.successors is None else asdict(loss.successors),
        "other_causes": [_cause_data(cause) for cause in others if cause.because],
    }


def _cause_data(cause: Cause) -> dict[str, Any]:
    return {
        "outage": cause.outage.length.name.lower(),
        "outage_s": cause.outage.seconds,
        "because": cause.because,
        "remedy": cause.remedy,
        "workload": cause.workload or None,
    }
