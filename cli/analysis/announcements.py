"""Determines which nodes announce a Service. Pure.

Sources in order of precedence: a speaker's own /status, its status objects, and the election result of other speakers. So the
result does not depend on which speakers were queried, and "not announced" is reported only if it is certain.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any

from msgspec.structs import replace

from cli.analysis import node_health
from cli.facts.model import Facts, Status
from controller.decide.announced import SESSION_DOWN
from controller.decide.evidence import Claim, Evidence, Speakers, evaluate
from controller.node_networks import node_view, state_view
from controller.observe import ANNOUNCED
from controller.speaker_state import speakers_of
from kube import objects


@dataclass(frozen=True, slots=True)
class Announcers:
    """The nodes that announce a Service over layer 2, and over BGP to each BGPPeer.

    `known` means that there are no others. `evidence` covers the status objects of speakers that were not queried. `by` names
    the source.
    """

    layer2: tuple[str, ...] = ()
    routers: Mapping[str, Sequence[str]] = field(default_factory=dict)
    evidence: Evidence = field(default_factory=Evidence)
    known: bool = False
    by: str = ""

    def __bool__(self) -> bool:
        return bool(self.layer2 or self.routers)

    @property
    def nodes(self) -> frozenset[str]:
        """The nodes that announce it in either way."""
        return frozenset(self.layer2).union(*self.routers.values())


def service_report(key: str, status: Status) -> Mapping[str, Any] | None:
    """Return a Service's entry in a daemon's /status."""
    report: Mapping[str, Any] | None = status.get("plan", {}).get("services", {}).get(key)
    return report


def announcers(key: str, facts: Facts) -> Announcers:
    """Return the nodes that announce the Service."""
    queried = facts.speakers
    own = {node for node, status in queried.items() if (service_report(key, status) or {}).get("announcing")}
    evidence = _evidence(key, facts)
    winners = {
        str(report["winner"]) for one in queried.values() if (report := service_report(key, one)) and report.get("winner")
    }
    if facts.layer2 is not None:
        others, by = {one.node for one in evidence.confirmed if not one.peer}, "ServiceL2Status"
    else:
        others, by = winners - queried.keys(), f"the speaker on {min(queried)}" if queried else ""
    running = {one.node for one in facts.daemons_of("speaker")}
    all_queried = facts.daemons is not None and running <= queried.keys()
    elected = facts.layer2 is not None or bool(queried)  # All speakers elect the same node.
    routers = facts.bgp is not None or (bool(queried) and not any(_has_bgp(one) for one in queried.values()))
    decision = condition(facts.service(key), ANNOUNCED)
    undecided = evidence.unverified or (not queried and decision is not None and decision.status == "Unknown")
    return Announcers(
        layer2=tuple(sorted(own | others or winners & _restarting(facts))),
        routers=by_peer([*advertised(key, queried.values()), *evidence.confirmed]),
        evidence=evidence,
        known=(all_queried or (elected and routers)) and not undecided,
        by="/status" if own else by,
    )


@lru_cache(maxsize=2)
def _restarting(facts: Facts) -> frozenset[str]:
    """Return the nodes that keep their IPs while a peer stands in for their speaker."""
    return frozenset(name for name, node in node_health.health(facts).items() if node.stand_in is not None)


def _has_bgp(status: Status) -> bool:
    """Return whether BGP is configured. If so, other nodes may advertise what this one does not."""
    bgp = status.get("bgp", {})
    return bool(bgp.get("peers") or bgp.get("elsewhere") or bgp.get("problems"))


def live_members(status: Status) -> frozenset[str] | None:
    """Return the alive and suspect members in a speaker's view, itself included; None if memberlist is disabled."""
    members = status.get("gossip", {}).get("members")
    return frozenset(one["name"] for one in members if one["state"] in {"alive", "suspect"}) if members else None


def condition(service: objects.Service | None, type_: str) -> objects.Condition | None:
    """Return a condition of a Service."""
    found = () if service is None else service.status.conditions or ()
    return next((one for one in found if one.type == type_), None)


@lru_cache(maxsize=2)
def speaker_state(facts: Facts) -> Speakers:
    """Return which speakers are alive: according to memberlist, else Nodes and containers, else Pod readiness."""
    pods = [(one.node, one.ready if facts.nodes is None else one.running) for one in facts.daemons_of("speaker")]
    state = speakers_of([node_view(one) for one in facts.nodes or ()], map(state_view, facts.states or ()), pods)
    if views := [nodes for status in facts.speakers.values() if (nodes := live_members(status)) is not None]:
        claiming = {one.node for one in (*(facts.layer2 or ()), *(facts.bgp or ()))} | state.sessions.keys()
        return Speakers(stopped=frozenset(claiming).difference(*views), sessions=state.sessions)
    return state


def _evidence(key: str, facts: Facts) -> Evidence:
    """Evaluate the status objects of the speakers that were not queried."""
    about, queried, state = facts.about(key), facts.speakers, speaker_state(facts)
    claims = [Claim(one.node) for one in about.layer2] + [Claim(one.node, peer) for one in about.bgp for peer in one.where]
    decision = condition(facts.service(key), ANNOUNCED)
    if (
        facts.daemons is None
        and not queried
        and decision is not None
        and decision.status == "False"
        and decision.reason != SESSION_DOWN
    ):
        state = replace(state, stopped=frozenset(one.node for one in claims))  # The controller sees the Pods that we cannot.
    return evaluate((one for one in claims if one.node not in queried), state)


def advertised(service: str, statuses: Iterable[Status]) -> list[Claim]:
    """Return the established sessions over which these speakers advertise a Service."""
    return [
        Claim(str(status.get("node", "?")), peer)
        for status in statuses
        for peer, decision in status.get("bgp", {}).get("services", {}).get(service, {}).items()
        if (session := status["bgp"]["peers"].get(peer, {})).get("up")
        if any(one not in session.get("unsendable", ()) for one in decision["prefixes"])
    ]


def by_peer(claims: Iterable[Claim]) -> Mapping[str, Sequence[str]]:
    """Return the nodes of the BGP claims, by BGPPeer."""
    peers: dict[str, list[str]] = {}
    for claim in sorted(claims):
        if claim.peer:
            peers.setdefault(claim.peer, []).append(claim.node)
    return dict(sorted(peers.items()))
