"""Folds the rows of a forecast that have the same outage for the same kind of cause. Pure."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass

from lbctl.analysis.outages.forecast import Forecast, Row
from lbctl.analysis.outages.limits import Outage


@dataclass(frozen=True, slots=True)
class Group:
    """Some rows, as a forecast of their own. `switched` is their outage after a switch from MetalLB."""

    outage: Outage
    switched: Outage | None
    takeover: str
    """Who takes over; only in the forecast for one node."""
    part: Forecast

    @property
    def because(self) -> str:
        """The cause that the rows share."""
        first, *others = dict.fromkeys(row.because for row in self.part.rows)
        return f"behind each is a Service that {self.part.rows[0].why.text}" if others else first

    @property
    def worst_nodes(self) -> str:
        """The nodes whose loss causes the outage of some row, in few characters."""
        first = self.part.rows[0]
        nodes = dict.fromkeys(node for row in self.part.rows for node in row.nodes)
        if len(nodes) > len(first.nodes):
            return "varies"
        return self.part.worst_nodes(first)


def groups(forecast: Forecast) -> list[Group]:
    """Return the groups, the longest outage first."""
    folded: dict[tuple[Outage, Outage | None, str, str], list[Row]] = defaultdict(list)
    for row in forecast.by_harm:
        switched = None if row.switched is None else row.switched.loss.outage
        takeover = row.loss.takeover if len(forecast.nodes) == 1 else ""
        folded[row.loss.outage, switched, takeover, row.why.text].append(row)
    return [
        Group(outage, switched, takeover, Forecast(forecast.nodes, tuple(rows), ()))
        for (outage, switched, takeover, _), rows in folded.items()
    ]
