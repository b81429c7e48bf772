"""Merges the findings that have one cause, for people to read. JSON keeps one for each node and Service. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final

from config.text import join_limited
from lbctl.analysis.findings import Finding, by_severity

NAMED_MAX: Final = 10


def merged(findings: Iterable[Finding]) -> list[Finding]:
    """Return one finding for each cause, grouped by remedy. Each has the severity of the first finding merged into it."""
    by_fix: dict[tuple[str, str], dict[str, list[Finding]]] = {}
    for finding in findings:
        by_cause = by_fix.setdefault((finding.code, finding.remedy), {})
        by_cause.setdefault(finding.cause or finding.text, []).append(finding)
    return [_as_one(repeats) for by_cause in by_fix.values() for repeats in by_cause.values()]


def merged_by_severity(
    failures: Iterable[Finding], warnings: Iterable[Finding]
) -> tuple[tuple[Finding, ...], tuple[Finding, ...]]:
    """Return the merged failures and warnings. A warning with the cause of a failure becomes part of that."""
    ranked = [replace(finding, advisory=False) for finding in failures]
    ranked += [replace(finding, advisory=True) for finding in warnings]
    return by_severity(merged(ranked))


def _as_one(repeats: Sequence[Finding]) -> Finding:
    """Return the first finding, with the places and Services of the others in its message."""
    first = repeats[0]
    places = sorted({finding.place for finding in repeats} - {first.place, ""})
    services = sorted({finding.service for finding in repeats} - {first.service, ""})
    if not places and not services:
        return first
    text = first.text.rstrip(".") + "."
    if places:
        text += f" Likewise on {join_limited(places, NAMED_MAX)}."
    if services:
        lead = "It also affects" if first.service else "It affects"
        text += f" {lead} {join_limited(services, NAMED_MAX)}."
    return replace(first, text=text)
