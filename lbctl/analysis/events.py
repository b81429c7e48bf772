"""Selects metallb-py's Events, and adds the previous node and the outage to each failover. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, replace
from datetime import datetime
from typing import Final

from lbctl.facts.model import Event, Facts, assigned_ips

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


def timeline(facts: Facts, service: str = "", namespace: str = "") -> list[TimelineEvent]:
    """Return metallb-py's Events, oldest first, optionally only those of one Service or one namespace."""
    events = [event for event in facts.visible_events if _is_ours(event, facts)]
    if service:
        events = [event for event in events if event.object == f"Service {service}"]
    if namespace:
        events = [event for event in events if f" {namespace}/" in event.object]
    return list(_with_failovers(events, facts))


def _is_ours(event: Event, facts: Facts) -> bool:
    """Return whether an Event comes from our daemons, or is about their Pods."""
    if OUR_COMPONENTS.search(event.by):
        return True
    kind, _, key = event.object.partition(" ")
    return kind == "Pod" and key.startswith(f"{facts.lb_namespace}/") and event.reason in POD_REASONS


def _with_failovers(events: Sequence[Event], facts: Facts) -> Iterable[TimelineEvent]:
    previous_nodes = _previous_nodes(events)
    for event in events:
        entry = TimelineEvent(**asdict(event))
        node = _node_of(event)
        previous = previous_nodes.get(event, node)
        if previous != node:
            outage_s = _outage_s(event, previous, node, facts)
            note = f"{event.note}, moved from {previous}{_outage_text(outage_s)}"
            entry = replace(entry, note=note, moved_from=previous, outage_s=outage_s)
        yield entry


def _node_of(event: Event) -> str:
    """Return the node of a layer 2 announcement; empty for any other Event."""
    announced = _ASSIGNED.fullmatch(event.note)
    return announced[1] if announced else ""


def _previous_nodes(events: Iterable[Event]) -> dict[Event, str]:
    """Return the node that announced before each layer 2 announcement, where there was one.

    When an IP returns to a node, that node's Event is repeated and gets a new time. Its first time still shows the earlier
    stay.
    """
    sightings = []
    for event in filter(_node_of, events):
        sightings.append((event.at, event))
        if event.count > 1 and event.first_at:
            sightings.append((event.first_at, event))
    latest: dict[str, Event] = {}
    previous_nodes = {}
    for _, event in sorted(sightings):
        before = latest.get(event.object, event)
        if before != event:
            previous_nodes[event] = _node_of(before)
        latest[event.object] = event
    return previous_nodes


def _outage_text(outage_s: float | None) -> str:
    if outage_s is None:
        return ""
    return f", outage {outage_s:.1f} s" if outage_s else ", no outage"


def _outage_s(event: Event, previous: str, successor: str, facts: Facts) -> float | None:
    """Return the downtime of a Service's IP during a move between two nodes; None if neither speaker recorded it."""
    _, _, key = event.object.partition(" ")
    addresses = set(map(str, assigned_ips(facts.service(key))))
    try:
        at = datetime.fromisoformat(event.at).timestamp()
    except ValueError:
        return None
    outages_s = []
    for node in (previous, successor):
        for takeover in facts.speaker(node).takeovers or ():
            same_move = takeover.address in addresses and abs(takeover.announced_at - at) <= MAX_SKEW_S
            outage_s = takeover.outage_s
            # The new node records a move with an outage, and the old node one without. Other records are about other moves.
            recorder = successor if outage_s else previous
            if same_move and node == recorder:
                outages_s.append(outage_s)
    return max(outages_s, default=None)
