"""Selects the data that the dashboard shows. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from lbctl.analysis.addresses.pools import PoolUsage, are_listed
from lbctl.analysis.bgp.peers import Session, all_known, all_sessions
from lbctl.analysis.daemons.members import Member, members
from lbctl.analysis.events import TimelineEvent, timeline
from lbctl.analysis.explain.explanation import Explanation
from lbctl.analysis.explain.hops import PacketPath, follow
from lbctl.analysis.explain.related import with_warnings
from lbctl.analysis.findings import Finding
from lbctl.analysis.outages.forecast import Forecast, forecast
from lbctl.analysis.outages.groups import Group, groups
from lbctl.analysis.overview import explanations, overview
from lbctl.applications import UNREAD, Applications
from lbctl.facts.model import Facts

MOVES_MAX = 100
FINDINGS_MAX = 50


@dataclass(frozen=True, slots=True)
class View:
    """The page's data. `moves` are Events, newest first; `more_findings` counts the findings that are not shown."""

    cluster: str
    namespace: str
    summary: tuple[str, str]
    figures: Mapping[str, str]
    findings: tuple[tuple[str, Finding], ...]
    """Pairs of a level, FAIL or WARN, and a finding."""
    more_findings: int
    pools: tuple[PoolUsage, ...]
    services: tuple[tuple[Explanation, PacketPath], ...]
    forecast: Forecast | None
    members: tuple[Member, ...]
    sessions: tuple[Session, ...]
    moves: tuple[TimelineEvent, ...]
    unread: tuple[str, ...]
    complete: Mapping[str, bool]
    """For each table, whether it has all rows."""

    @property
    def outages(self) -> list[Group]:
        """The forecast's rows, folded by cause."""
        return [] if self.forecast is None else groups(self.forecast)


def view(facts: Facts, applications: Applications = UNREAD) -> View:
    """Return the content of the page."""
    explained = explanations(facts)
    status = overview(facts, explained).without_repeats()
    problems = [("FAIL", finding) for finding in status.findings]
    problems += [("WARN", warning) for warning in status.warnings]
    paths = [follow(with_warnings(explanation, facts), facts) for explanation in explained]
    predicted = forecast(facts, applications)
    return View(
        cluster=facts.cluster,
        namespace=facts.lb_namespace,
        summary=status.summary,
        figures=status.rows,
        findings=tuple(problems[:FINDINGS_MAX]),
        more_findings=max(0, len(problems) - FINDINGS_MAX),
        pools=status.pools,
        services=tuple(zip(explained, paths, strict=True)),
        forecast=predicted,
        members=tuple(members(facts)),
        sessions=tuple(all_sessions(facts)),
        moves=tuple(reversed(timeline(facts)[-MOVES_MAX:])),
        unread=tuple(map(str, facts.read_failures)),
        complete={
            "pools": are_listed(facts),
            "addresses": facts.has_all_services,
            "outages": predicted is not None and applications.ingresses.complete and not applications.routing.unlisted,
            "speakers": facts.daemons is not None or bool(facts.speakers),
            "sessions": all_known(facts),
            "moves": facts.events is not None,
        },
    )
