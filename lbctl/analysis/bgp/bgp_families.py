"""Finds the IPs that no BGP session carries because of their family, and which end of the session is the cause. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import ip_network

from config.model import IPAddress
from lbctl.analysis.bgp.peers import down as down_sessions
from lbctl.analysis.bgp.route_failover import peers_by_name
from lbctl.analysis.findings import Finding
from lbctl.analysis.planners.prediction import compiled
from lbctl.analysis.services.announcements import Announcers, bgp_reports, can_send_any
from lbctl.facts.model import Facts
from metallb_py.status.bgp import PeerStatus, VerdictStatus
from speaker.decide.reason import Reason


def unadvertised(key: str, address: IPAddress, announcing: Announcers, facts: Facts) -> Finding | None:
    """Return why no BGP session carries an IP; None if one does, or if no session is meant for the Service at all."""
    first = None
    for obstacle in _obstacles(key, address, announcing, facts):
        if obstacle is None:
            return None
        first = first or obstacle
    return first


def for_unannounced(key: str, address: IPAddress, facts: Facts) -> Finding | None:
    """Return why no session carries an IP of a Service that nobody announces: from /status, else from the BGPPeers."""
    if reported := unadvertised(key, address, Announcers(), facts):
        return reported
    for peer in compiled(facts).config.peers:
        if finding := _not_offered(address, peer.name, facts):
            return finding
    return None


def _not_offered(address: IPAddress, peer: str, facts: Facts) -> Finding | None:
    """Return a finding if a BGPPeer's own settings leave out the family of an IP."""
    settings = peers_by_name(facts).get(peer)
    if settings is None or settings.dual_stack:
        return None
    if settings.address is None or settings.address.version == address.version:
        return None
    return _single_stack(address, peer)


def _obstacles(key: str, address: IPAddress, announcing: Announcers, facts: Facts) -> Iterator[Finding | None]:
    """Yield for each session that is meant for the Service why it lacks the IP, or None if it carries it."""
    others = []
    for node, peer, verdict, session in _sessions_meant_for(key, facts):
        prefixes = [prefix for prefix in verdict.prefixes if ip_network(prefix).version == address.version]
        down = down_sessions(facts).get((node, peer))
        if prefixes and down:
            yield _finding(address, down.text, down.advice, down.code)
        elif prefixes:
            yield _not_sent(address, prefixes, node, peer, session)
        elif Reason.NO_NEXT_HOP in verdict.filter_reasons:
            yield _no_next_hop(address, node, peer)
        elif Reason.FAMILY_NOT_CARRIED in verdict.filter_reasons or _not_offered(address, peer, facts):
            others.append(_single_stack(address, peer))
        else:
            others.append(_finding(address, f"{node} reports for {peer}: {verdict.detail}", ""))
    yield from others  # Last, because a session of the other family is not at fault while there is one of this family.
    yield from (_not_offered(address, claim.peer, facts) for claim in announcing.evidence.confirmed if claim.peer)


def _sessions_meant_for(key: str, facts: Facts) -> Iterator[tuple[str, str, VerdictStatus, PeerStatus]]:
    """Yield the node, the BGPPeer, the speaker's verdict on the Service, and the state of the session."""
    for node, bgp in bgp_reports(facts).items():
        for peer, verdict in bgp.services.get(key, {}).items():
            if verdict.reason in {Reason.BGP_ANNOUNCED, Reason.FAMILY_NOT_CARRIED, Reason.NO_NEXT_HOP}:
                yield node, peer, verdict, bgp.peers[peer]


def _not_sent(address: IPAddress, prefixes: list[str], node: str, peer: str, session: PeerStatus) -> Finding | None:
    if can_send_any(session, prefixes):
        return None
    family = f"IPv{address.version} unicast"
    if family.lower() in session.families:
        return _no_next_hop(address, node, peer)
    advice = f"On the router, activate the address family {family} for the nodes."
    return _finding(address, f"{node} offers {family} to {peer}, but the router does not accept that family", advice)


def _single_stack(address: IPAddress, peer: str) -> Finding:
    family = f"IPv{address.version}"
    advice = f"Set spec.dualStackAddressFamily: true on BGPPeer {peer}, or add a BGPPeer with the router's {family} address."
    return _finding(address, f"BGPPeer {peer} has neither an {family} address nor dualStackAddressFamily", advice)


def _no_next_hop(address: IPAddress, node: str, peer: str) -> Finding:
    advice = f"Give the nodes an IPv{address.version} address on the interface that leads to the router."
    return _finding(address, f"{node} has no IPv{address.version} address to give {peer} as the next hop", advice)


def _finding(address: IPAddress, why: str, advice: str, code: str = "LB043") -> Finding:
    return Finding(code, f"{address} is advertised to no BGP peer: {why}", advice).about(address)
