"""Judges for how long routers keep the routes of a dead node: of one that may die, and of one that has. Pure."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from datetime import datetime
from functools import lru_cache
from typing import Final

from config.model import Peer
from lbctl.analysis.bgp import route_failover
from lbctl.analysis.findings import Finding
from lbctl.analysis.planners.prediction import compiled
from lbctl.analysis.services.announcements import Announcers, bgp_reports, speaker_state
from lbctl.facts.model import Facts
from speaker.bgp.peers.peering import HOLD_TIME_S, RECOMMENDED_HOLD_TIME_S

_TIMERS: Final = f"Or use BFD, or set the BGPPeer's spec.holdTime to {RECOMMENDED_HOLD_TIME_S}s."


def hold_time_s(peer: Peer, facts: Facts, default_s: int = HOLD_TIME_S) -> float:
    """Return the longest hold time that a BGPPeer's sessions have negotiated, or else the configured one. 0 means infinity."""
    negotiated: list[float] = []
    for bgp in bgp_reports(facts).values():
        session = bgp.peers.get(peer.name)
        if session is not None and session.up and session.hold_time_s is not None:
            negotiated.append(session.hold_time_s)
    configured = default_s if peer.hold_time_s is None else peer.hold_time_s
    return max(seconds or math.inf for seconds in negotiated or [configured])


def slow_peers(facts: Facts) -> Iterator[Finding]:
    """Yield the BGPPeers that would long keep a dead node's routes, and what keeps route failover from outbidding those."""
    config = compiled(facts).config
    is_annotated = any(advertisement.route_failover for advertisement in config.bgp_advertisements)
    speaker_obstacle = route_failover.speaker_obstacle(facts) if is_annotated else ""
    if speaker_obstacle:
        yield Finding("LB232", speaker_obstacle)
    for peer in config.peers:
        hold_s = hold_time_s(peer, facts)
        if route_failover.has_bfd(peer, facts) or hold_s <= RECOMMENDED_HOLD_TIME_S:
            continue
        until = f"until the hold timer expires, up to {hold_s:g} s" if hold_s < math.inf else "indefinitely, as holdTime is 0"
        text = f"BGPPeer {peer.name} has no BFD{' that is up' if peer.bfd_profile else ''}: a dead node's routes stay {until}"
        asn_obstacle = route_failover.asn_obstacle(peer, facts)
        if not is_annotated or route_failover.lacking(config, peer):
            advice = route_failover.advice(peer, facts)
            yield Finding("LB066", text, f"{advice} {_TIMERS}" if advice else "")
        elif asn_obstacle:
            yield Finding("LB232", f"{text}, because {asn_obstacle}")
        elif speaker_obstacle:
            yield Finding("LB066", text)
        elif not bgp_reports(facts):
            yield Finding("LB066", f"{text}, unless route failover works, which is not checked without the speakers' /status")


def in_use(key: str, announcers: Announcers, facts: Facts) -> Iterator[Finding]:
    """Yield the dead nodes to which a router may still send a Service's traffic."""
    for claim in announcers.evidence.stale:
        peer = route_failover.peers_by_name(facts).get(claim.peer)
        dead_for_s = _dead_for_s(facts).get(claim.node)
        if peer is None or dead_for_s is None or route_failover.has_bfd(peer, facts):
            continue
        had_session = speaker_state(facts).sessions.get(claim.node, {}).get(peer.name, True)
        left_s = hold_time_s(peer, facts) - dead_for_s
        if not had_session or left_s <= 0:
            continue
        until = f"for up to {left_s:.0f} s more" if left_s < math.inf else "until it returns, as holdTime is 0"
        text = f"{claim.node} is down, but BGPPeer {peer.name} may send it traffic {until}"
        has_rival = route_failover.applies_to(key, facts) and route_failover.has_rival(key, peer, announcers.routers, facts)
        if not has_rival:
            yield Finding("LB233", text, route_failover.advice(peer, facts))
        elif obstacle := route_failover.speaker_obstacle(facts):
            yield Finding("LB233", f"{text}; {obstacle}")
        elif not bgp_reports(facts):
            yield Finding("LB233", f"{text}; whether route failover has outbid it is not checked", advisory=True)


@lru_cache(maxsize=2)
def _dead_for_s(facts: Facts) -> Mapping[str, float]:
    """Return the least time for which each dead node has been gone.

    A node that has only lost its speaker is not dead: it still forwards, and its kernel has closed the sessions.
    """
    reports = facts.sections(lambda status: None if status.gossip is None else status.gossip.dead_for_s)
    ages: dict[str, float] = {}
    for report in reports.values():
        for node, age_s in report.items():
            ages[node] = max(age_s, ages.get(node, 0))
    if not reports:
        ages = _unreachable_for_s(facts)
    stopped = {pod.node for pod in facts.daemons_of("speaker") if pod.running is False}
    return {node: age_s for node, age_s in ages.items() if node not in stopped and node not in facts.speakers}


def _unreachable_for_s(facts: Facts) -> dict[str, float]:
    """Return how long ago Kubernetes found each unreachable node to be so."""
    ages = {}
    for node in facts.nodes or ():
        for condition in node.status.conditions or ():
            if condition.type == "Ready" and condition.status == "Unknown" and condition.last_transition_time:
                since = datetime.fromisoformat(condition.last_transition_time).timestamp()
                ages[node.metadata.name] = max(0.0, facts.read_at - since)
    return ages
