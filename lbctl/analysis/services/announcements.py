"""Determines which nodes announce a Service. Pure.

Sources in order of precedence: a speaker's own /status, its status objects, and the election result of other speakers. So the
result does not depend on which speakers were queried, and "not announced" is reported only if it is certain.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache

from msgspec.structs import replace

from controller.decide.announced import SESSION_DOWN
from controller.decide.evidence import Claim, Evidence, Speakers, evaluate
from controller.node_networks import node_view, state_view
from controller.observe import ANNOUNCED
from controller.speaker_state import speakers_of
from lbctl.facts.model import Facts
from lbctl.grouping import grouped
from metallb_py.kube import objects
from metallb_py.status.bgp import BgpStatus, PeerStatus
from metallb_py.status.layer2 import SpeakerPlan
from metallb_py.status.speaker import SpeakerStatus
from speaker.decide.reason import Reason

LIVE_STATES = frozenset({"alive", "suspect"})
"""The memberlist states that are no fault. A suspicion is refuted or becomes a death within seconds."""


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


def announcers(key: str, facts: Facts) -> Announcers:
    """Return the nodes that announce the Service."""
    queried = _plans(facts)
    reports = facts.elections(key)
    self_reported = {node for node, report in reports.items() if report.announcing}
    winners = {report.winner for report in reports.values() if report.winner}
    evidence = _evidence(key, facts)
    if facts.layer2 is not None:
        unqueried = {claim.node for claim in evidence.confirmed if not claim.peer}  # A claim without a peer is for layer 2.
        source = "ServiceL2Status"
    else:
        unqueried = winners - queried.keys()
        source = f"the speaker on {min(queried)}" if queried else ""
    layer2 = self_reported | unqueried
    if not layer2:
        layer2 = {report.winner for report in reports.values() if report.winner and report.reason == Reason.KEPT_IN_RESTART}
    return Announcers(
        layer2=tuple(sorted(layer2)),
        routers=by_peer([*advertised(key, facts.speakers.values()), *evidence.confirmed]),
        evidence=evidence,
        known=_is_complete(key, evidence, facts),
        by="/status" if self_reported else source,
    )


def _is_complete(key: str, evidence: Evidence, facts: Facts) -> bool:
    """Return whether the facts show every node that announces the Service."""
    plans = _plans(facts)
    bgp = bgp_reports(facts)
    queried = plans.keys() & bgp.keys()
    decision = condition(facts.service(key), ANNOUNCED)
    controller_unsure = decision is not None and decision.status == "Unknown"
    if evidence.unverified or (controller_unsure and not queried):
        return False
    running = {speaker.node for speaker in facts.daemons_of("speaker")}
    if facts.daemons is not None and running <= queried:
        return True
    layer2_known = facts.layer2 is not None or bool(plans)  # All speakers elect the same node.
    uses_bgp = any(_has_bgp(report) for report in bgp.values())
    bgp_known = facts.bgp is not None or (bool(bgp) and not uses_bgp)
    return layer2_known and bgp_known


@lru_cache(maxsize=2)
def _plans(facts: Facts) -> Mapping[str, SpeakerPlan]:
    return facts.sections(lambda status: status.plan)


@lru_cache(maxsize=2)
def bgp_reports(facts: Facts) -> Mapping[str, BgpStatus]:
    """Return the BGP state of each speaker that reports it, sorted by node."""
    return facts.sections(lambda status: status.bgp)


def _has_bgp(bgp: BgpStatus) -> bool:
    """Return whether BGP is configured. If so, other nodes may advertise what this one does not."""
    return bool(bgp.peers or bgp.elsewhere or bgp.peer_problems)


def live_members(status: SpeakerStatus) -> frozenset[str] | None:
    """Return the alive and suspect members in a speaker's view, itself included; None if it reports no view."""
    if status.gossip is None or not status.gossip.members:
        return None
    return frozenset(member.name for member in status.gossip.members if member.state in LIVE_STATES)


def condition(view: objects.Service | objects.Node | None, type_: str) -> objects.Condition | None:
    """Return a condition of a Service or a Node."""
    if view is None:
        return None
    conditions = view.status.conditions or ()
    return next((candidate for candidate in conditions if candidate.type == type_), None)


@lru_cache(maxsize=2)
def speaker_state(facts: Facts) -> Speakers:
    """Return which speakers are alive: according to memberlist, else Nodes and containers, else Pod readiness."""
    pods = []
    for pod in facts.daemons_of("speaker"):
        alive = pod.ready if facts.nodes is None else pod.running
        pods.append((pod.node, alive))
    nodes = facts.nodes or ()
    states = facts.states or ()
    state = speakers_of([node_view(node) for node in nodes], map(state_view, states), pods)
    memberships = [live_members(status) for status in facts.speakers.values()]
    views = [members for members in memberships if members is not None]
    if not views:
        return state
    announcements = (facts.layer2 or ()) + (facts.bgp or ())
    claiming = {announcement.node for announcement in announcements} | state.sessions.keys()
    in_no_view = frozenset(claiming).difference(*views)
    return Speakers(stopped=in_no_view, sessions=state.sessions)


def _evidence(key: str, facts: Facts) -> Evidence:
    """Evaluate the status objects of the speakers that were not queried."""
    about = facts.about(key)
    queried = facts.speakers
    state = speaker_state(facts)
    claims = [Claim(announcement.node) for announcement in about.layer2]
    for announcement in about.bgp:
        claims += [Claim(announcement.node, peer) for peer in announcement.where]
    decision = condition(facts.service(key), ANNOUNCED)
    speakers_unknown = facts.daemons is None and not queried
    controller_denies = decision is not None and decision.status == "False" and decision.reason != SESSION_DOWN
    if speakers_unknown and controller_denies:  # The controller sees the Pods that we cannot.
        state = replace(state, stopped=frozenset(claim.node for claim in claims))
    return evaluate((claim for claim in claims if not _is_superseded(claim, facts)), state)


def _is_superseded(claim: Claim, facts: Facts) -> bool:
    """Return whether the speaker's own /status covers the protocol of a claim."""
    reports = bgp_reports(facts) if claim.peer else _plans(facts)
    return claim.node in reports


def advertised(service: str, statuses: Iterable[SpeakerStatus]) -> list[Claim]:
    """Return the established sessions over which these speakers advertise a Service."""
    claims = []
    for status in statuses:
        if status.bgp is None:
            continue
        for peer, verdict in status.bgp.services.get(service, {}).items():
            session = status.bgp.peers.get(peer)
            if session is not None and session.up and can_send_any(session, verdict.prefixes):
                claims.append(Claim(status.node, peer))
    return claims


def can_send_any(session: PeerStatus, prefixes: Iterable[str]) -> bool:
    """Return whether a BGP session can carry at least one of these prefixes."""
    return any(prefix not in session.unsendable for prefix in prefixes)


def by_peer(claims: Iterable[Claim]) -> Mapping[str, Sequence[str]]:
    """Return the nodes of the BGP claims, by BGPPeer."""
    peers = grouped((claim.peer, claim.node) for claim in sorted(claims) if claim.peer)
    return dict(sorted(peers.items()))
