"""Selects metallb-py's Events, and adds the previous node and the outage to each failover. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import asdict, dataclass, replace
from datetime import datetime
from typing import Final

from cli.facts.model import Event, Facts

OUR_COMPONENTS = re.compile(r"metallb-(controller|speaker)")
POD_REASONS = {"BackOff", "Evicted", "FailedScheduling", "OOMKilling", "Preempted"}
"""Events of our own Pods that can move IPs. Probe failures during start-up do not."""
_ASSIGNED = re.compile(r'announcing from node "([^"]*)" with protocol "layer2"')
MAX_SKEW_S: Final = 5.0
"""The maximum difference between an Event's timestamp, which has whole seconds, and the announcement that it reports."""


@dataclass(frozen=True, slots=True, order=True)
class TimelineEvent(Event):
    """An Event. For a failover, `moved_from` is the previous node and `outage_s` the downtime, if known."""

    moved_from: str = ""
    outage_s: float | None = None


def timeline(facts: Facts, service: str = "") -> list[TimelineEvent]:
    """Return metallb-py's Events, oldest first, optionally only those of one Service."""
    events = [event for event in facts.visible_events if _is_ours(event, facts)]
    if service:
        events = [event for event in events if event.object == f"Service {service}"]
    return list(_with_failovers(events, facts))


def _is_ours(event: Event, facts: Facts) -> bool:
    """Return whether an Event comes from our daemons, or is about their Pods."""
    if OUR_COMPONENTS.search(event.by):
        return True
    kind, _, key = event.object.partition(" ")
    return kind == "Pod" and key.startswith(f"{facts.lb_namespace}/") and event.reason in POD_REASONS


def _with_failovers(events: Iterable[Event], facts: Facts) -> Iterable[TimelineEvent]:
    owners: dict[str, str] = {}
    for event in events:
        entry = TimelineEvent(**asdict(event))
        if announced := _ASSIGNED.fullmatch(event.note):
            node = announced[1]
            previous = owners.get(event.object, node)
            owners[event.object] = node
            if previous != node:
                outage_s = _outage_s(event, (previous, node), facts)
                note = f"{event.note}, moved from {previous}{_outage_text(outage_s)}"
                entry = replace(entry, note=note, moved_from=previous, outage_s=outage_s)
        yield entry


def _outage_text(outage_s: float | None) -> str:
    if outage_s is None:
        return ""
    return f", outage {outage_s:.1f} s" if outage_s else ", no outage"


def _outage_s(event: Event, nodes: Iterable[str], facts: Facts) -> float | None:
    """Return the downtime of a Service's IP during a move between two nodes; None if neither speaker recorded it."""
    _, _, key = event.object.partition(" ")
    service = facts.service(key)
    if service is None:
        return None
    ingress = service.status.load_balancer.ingress or ()
    addresses = {entry.ip for entry in ingress}
    try:
        at = datetime.fromisoformat(event.at).timestamp()
    except ValueError:
        return None
    outages_s = []
    for node in nodes:
        for takeover in facts.speakers.get(node, {}).get("takeovers", ()):
            same_move = takeover["address"] in addresses and abs(takeover["announced_at"] - at) <= MAX_SKEW_S
            if same_move:
                outages_s.append(float(takeover["outage_s"]))
    return max(outages_s, default=None)
