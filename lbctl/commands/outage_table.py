"""Formats the forecast of `lbctl what-if`, as text and as data."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import asdict
from itertools import groupby
from typing import Any, Final

from config.text import join_limited
from lbctl.analysis.outages.forecast import Forecast, Row
from lbctl.analysis.outages.limits import Cause
from lbctl.output.formats import format_message, format_table

SUBJECTS_SHOWN: Final = 5


def lines(forecast: Forecast, *, wide: bool) -> Iterator[str]:
    """Yield the table, the remedies, and what the forecast does not know."""
    yield _table(forecast, wide=wide) if forecast.rows else "No LoadBalancer Services or Ingresses found."
    if remedies := forecast.remedies:
        yield "\nTo shorten the outages:"
    for remedy, subjects in remedies.items():
        names = join_limited(list(map(str, subjects)), len(subjects) if wide else SUBJECTS_SHOWN)
        yield format_message(f"  {names}: {remedy}", indent="    ")
    yield ""
    yield format_message(forecast.caveat, indent="")
    for gap in forecast.gaps:
        yield format_message(f"warning: {gap}")


def _table(forecast: Forecast, *, wide: bool) -> str:
    """Return the table. Namespaces are headings, because 80 columns have no room for them beside the names."""
    has_headings = len({row.subject.namespace for row in forecast.rows}) > 1
    cells = [["NAME", "WORST NODE", "OUTAGE", "BECAUSE"]]
    for namespace, rows in groupby(forecast.rows, lambda row: row.subject.namespace):
        if has_headings:
            cells.append([f"[{namespace}]", "", "", ""])
        for row in rows:
            clauses = filter(None, (row.loss.weakest_link.because, row.loss.takeover))
            cells.append([str(row.subject), forecast.worst_nodes(row), str(row.loss.outage), "; ".join(clauses)])
    if len(forecast.nodes) == 1:
        cells = [[name, *rest] for name, _node, *rest in cells]
    return format_table(cells[0], cells[1:], wide=wide)


def as_data(forecast: Forecast) -> dict[str, Any]:
    """Return the forecast for JSON and YAML."""
    rows = list(map(_row_data, forecast.rows))
    return {"nodes": forecast.nodes, "outages": rows, "gaps": forecast.gaps, "caveat": forecast.caveat}


def _row_data(row: Row) -> dict[str, Any]:
    loss = row.loss
    return {
        **row.subject._asdict(),
        "node": loss.node,
        "worst_nodes": row.nodes,
        **_cause_data(loss.weakest_link),
        "successors": None if loss.successors is None else asdict(loss.successors),
        "other_causes": [_cause_data(cause) for cause in loss.causes[1:] if cause.because],
    }


def _cause_data(cause: Cause) -> dict[str, Any]:
    outage = cause.outage
    return {"outage": outage.length.name.lower(), "outage_s": outage.seconds, "because": cause.because, "remedy": cause.remedy}
