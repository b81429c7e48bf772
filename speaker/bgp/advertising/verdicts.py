"""Explains for each BGPPeer which prefixes of a Service it gets, or why it gets none. No I/O.

Verdicts are for /status and lbctl. They describe a decision of routes.py, and change no route.
"""

from __future__ import annotations

import msgspec

from config.model import PeerName
from config.problem import Problem, Severity
from speaker.bgp.advertising.routes import BgpDecision, filter_reason, format_prefixes
from speaker.bgp.model import Prefix
from speaker.bgp.peers.model import Peering, PeeringSet
from speaker.decide.reason import Reason


class PeerVerdict(msgspec.Struct, frozen=True):
    """The prefixes of one Service advertised to one peer, or the reason for none. `detail` also names filtered prefixes."""

    peer: PeerName
    prefixes: tuple[Prefix, ...]
    reason: Reason
    detail: str
    filter_reasons: tuple[Reason, ...] = ()


def peer_verdicts(decision: BgpDecision, peering_set: PeeringSet) -> tuple[PeerVerdict, ...]:
    """Return, for each BGPPeer by name, the prefixes of a Service that it gets or why it gets none.

    Peers without a session on this node are included.
    """
    verdicts = [_verdict_with_session(decision, peering) for peering in peering_set.peerings]
    verdicts += [_verdict_for_peer_elsewhere(decision, peer) for peer in peering_set.elsewhere]
    for problem in peering_set.problems:
        if problem.severity is Severity.ERROR:  # An error says why its BGPPeer has no session.
            verdicts.append(_verdict_for_refused_peer(decision, problem))
    return tuple(sorted(verdicts, key=lambda verdict: verdict.peer))


def _verdict_for_peer_elsewhere(decision: BgpDecision, peer: PeerName) -> PeerVerdict:
    """Explain why a BGPPeer whose nodeSelectors exclude this node gets no route for a Service."""
    if not decision.offers:
        return PeerVerdict(peer, (), decision.reason, decision.detail)
    return PeerVerdict(peer, (), Reason.PEER_ELSEWHERE, f"the nodeSelectors of BGPPeer {peer} do not match this node")


def _verdict_for_refused_peer(decision: BgpDecision, error: Problem) -> PeerVerdict:
    """Explain why an invalid BGPPeer gets no route for a Service.

    Its error is the reason only if it would otherwise get one.
    """
    peer = PeerName(error.object.name)
    if not decision.offers:
        return PeerVerdict(peer, (), decision.reason, decision.detail)
    if not decision.reaches(peer):
        return PeerVerdict(peer, (), Reason.PEER_NOT_LISTED, Reason.PEER_NOT_LISTED.sentence)
    return PeerVerdict(peer, (), Reason.PEER_REFUSED, f"{error.path}: {error.message}")


def _verdict_with_session(decision: BgpDecision, peering: Peering) -> PeerVerdict:
    """Return the prefixes of a Service that a BGP session of this node carries, or why it carries none."""
    withdrawal = decision.withdrawn.get(peering.peer)
    if withdrawal is not None:
        return PeerVerdict(peering.peer, (), withdrawal.reason, withdrawal.detail)
    if decision.offers:
        return _verdict_on_offers(decision, peering)
    if decision.withdrawn:
        # The Service was withdrawn from all peers that its advertisements list, and this is not one of them.
        # So decision.reason, which is the cause of that withdrawal, does not apply here.
        return PeerVerdict(peering.peer, (), Reason.PEER_NOT_LISTED, Reason.PEER_NOT_LISTED.sentence)
    return PeerVerdict(peering.peer, (), decision.reason, decision.detail)


def _verdict_on_offers(decision: BgpDecision, peering: Peering) -> PeerVerdict:
    """Return which of the offered prefixes the session carries, and why it does not carry the others."""
    reasons = [(offer.prefix, filter_reason(offer, peering)) for offer in decision.offers]
    # Several advertisements may offer one prefix. One accepted offer is enough.
    accepted = [prefix for prefix, reason in reasons if reason is None]
    advertised = tuple(dict.fromkeys(accepted))
    filtered: dict[Prefix, Reason] = {}
    for prefix, reason in reasons:
        if reason is None or prefix in advertised:
            continue
        filtered[prefix] = reason  # A prefix with several offers keeps the reason of the last.

    omissions = [f"{prefix} is not advertised: {why.sentence}" for prefix, why in filtered.items()]
    filter_reasons = tuple(dict.fromkeys(filtered.values()))
    if not advertised:
        # A verdict has one reason, so take that of the first prefix. The detail lists all.
        return PeerVerdict(peering.peer, (), filter_reasons[0], "; ".join(omissions), filter_reasons)
    details = [format_prefixes(advertised), *omissions]
    if decision.withdrawal_delayed:
        details.append(decision.detail)
    return PeerVerdict(peering.peer, advertised, Reason.BGP_ANNOUNCED, "; ".join(details), filter_reasons)
