"""Explains why no BGP peer gets a Service's routes, from the speakers' /status or else by running their planners. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from config.model import ServiceKey
from config.text import join_limited
from controller import observe
from controller.decide.announced import advertisements_of
from lbctl.analysis.bgp.peers import down as down_sessions
from lbctl.analysis.findings import Finding
from lbctl.analysis.planners.bgp_routes import BgpSimulator, Routes
from lbctl.analysis.planners.prediction import ElectionSimulator, compiled
from lbctl.analysis.services import endpoints
from lbctl.analysis.services.announcements import announcers, bgp_reports, can_send_any
from lbctl.facts.model import Facts
from metallb_py.kube.objects import Service
from speaker.bgp.advertising.routes import decide
from speaker.bgp.advertising.verdicts import peer_verdicts
from speaker.decide.reason import Reason
from speaker.inputs.stores import COMMUNITIES

SESSION_DOWN: Final = "SESSION_DOWN"
"""The reason if a Service has BGP peers, but no established session."""
NO_BGP_PEER: Final = "NO_BGP_PEER"
NOT_REPORTED: Final = "NOT_REPORTED"
_LEAST_TELLING_FIRST: Final = (
    Reason.NO_MATCHING_BGP_ADVERTISEMENT,
    Reason.PEER_ELSEWHERE,
    Reason.NODE_EXCLUDED,
    Reason.NODE_NETWORK_UNAVAILABLE,
    Reason.NO_LOCAL_ENDPOINT,
    Reason.PEER_NOT_LISTED,
)
"""Reasons that some nodes have in a healthy cluster too. They are the cause only if no node has another."""


class Cause(NamedTuple):
    """A reason, and a message for the specific case."""

    reason: str
    detail: str


def reported(key: str, facts: Facts) -> Cause | None:
    """Return the cause according to the speakers that responded; None if no BGPAdvertisement applies there."""
    if down := sessions_down(key, facts):
        return Cause(SESSION_DOWN, down[0].text)
    causes = []
    for node, bgp in bgp_reports(facts).items():
        for peer, verdict in bgp.services.get(key, {}).items():
            if not verdict.prefixes:
                causes.append((node, Cause(verdict.reason, f"{node} does not advertise it to {peer}: {verdict.detail}")))
            elif not can_send_any(bgp.peers[peer], verdict.prefixes):
                causes.append((node, Cause(Reason.FAMILY_NOT_CARRIED.value, f"{node} cannot send its routes to {peer}")))
    cause = _most_telling(key, causes, facts)
    if cause is None or cause.reason == Reason.NO_MATCHING_BGP_ADVERTISEMENT:
        return None
    return cause


def sessions_down(key: str, facts: Facts) -> list[Finding]:
    """Return a finding for each session that should carry a Service's routes, but is down."""
    wanted = {(claim.node, claim.peer) for claim in announcers(key, facts).evidence.session_down}
    for node, bgp in bgp_reports(facts).items():
        verdicts = bgp.services.get(key, {})
        wanted.update((node, peer) for peer, verdict in verdicts.items() if verdict.prefixes)
    return [finding for session, finding in down_sessions(facts).items() if session in wanted]


def peers_without_advertisement(service: Service, facts: Facts) -> str:
    """Return the names of the BGPPeers if no BGPAdvertisement selects a Service; empty if one does, or that is unknown."""
    if not facts.has_all_config:
        return ""
    config = compiled(facts).config
    reduced = observe.service(service)
    if config.pool_of(reduced.recorded.addresses) is None or advertisements_of(reduced, config).bgp:
        return ""
    return join_limited([peer.name for peer in config.peers], 3) if config.peers else ""


def predicted(key: str, facts: Facts) -> Cause | None:
    """Return the cause according to the API objects; None if BGP is not in use for the Service, or that is unknown."""
    view = facts.service(key)
    if view is None or not facts.has_all_config:
        return None
    config = compiled(facts).config
    layer2, bgp = advertisements_of(observe.service(view), config)
    peers = peers_without_advertisement(view, facts)
    if peers and not layer2:
        detail = f"no L2Advertisement or BGPAdvertisement selects its pool and the Service, so BGPPeer {peers} gets no route"
        return Cause(Reason.NO_MATCHING_ADVERTISEMENT.value, detail)
    if not bgp:
        return None
    if not config.peers:
        return Cause(NO_BGP_PEER, "a BGPAdvertisement selects it, but there is no valid BGPPeer")
    routes = _routes(facts)
    if routes is None or ServiceKey(key) not in routes.services:
        return None
    no_speaker = Cause(Reason.SPEAKER_DOWN.value, "no speaker is ready")
    return _most_telling(key, list(_causes(ServiceKey(key), routes)), facts) or no_speaker


def refused_communities(view: Service, facts: Facts) -> list[str]:
    """Return why communities that a Service requests are left out of its routes."""
    requests_some = COMMUNITIES in (view.metadata.annotations or {})
    routes = _routes(facts) if requests_some and facts.has_all_config else None
    service = None if routes is None else routes.services.get(ServiceKey(view.key))
    if routes is None or service is None:
        return []
    messages = []
    for node, place in routes.places.items():
        messages += [f"{problem.message} ({problem.remedy})" for problem in decide(service, place.cluster, node).problems]
    return list(dict.fromkeys(messages))


@lru_cache(maxsize=2)
def _routes(facts: Facts) -> Routes | None:
    speakers = ElectionSimulator.of(facts)
    if speakers is None:
        return None
    speakers.decide(facts)
    return BgpSimulator().decide(facts, speakers.world)


def _causes(key: ServiceKey, routes: Routes) -> Iterator[tuple[str, Cause]]:
    for node, place in routes.places.items():
        verdicts = peer_verdicts(decide(routes.services[key], place.cluster, node), place.neighborhood)
        if not verdicts:
            yield node, Cause(Reason.PEER_ELSEWHERE.value, f"the nodeSelectors of no BGPPeer match {node}")
        for verdict in verdicts:
            if verdict.prefixes:
                yield node, Cause(NOT_REPORTED, f"{node} should advertise it to {verdict.peer}, but has not reported that")
            else:
                yield node, Cause(verdict.reason.value, f"{node} does not advertise it to {verdict.peer}: {verdict.detail}")


def _most_telling(key: str, by_node: Sequence[tuple[str, Cause]], facts: Facts) -> Cause | None:
    """Return the best of the nodes' causes. For a Local Service, its message says what rules out a node that has a Pod."""
    best = max((cause for _, cause in by_node), key=_rank, default=None)
    if best is None or best.reason != Reason.NO_LOCAL_ENDPOINT:
        return best
    with_endpoint = endpoints.ready_nodes(key, facts)
    for node, cause in by_node:
        if node in with_endpoint and cause.reason != best.reason:
            return Cause(best.reason, f"it has a ready endpoint on {node}, but {cause.detail}")
    return best


def _rank(cause: Cause) -> int:
    """Return how well a cause explains the missing routes; the highest is shown."""
    if cause.reason in _LEAST_TELLING_FIRST:
        return _LEAST_TELLING_FIRST.index(cause.reason)
    if cause.reason == NOT_REPORTED:
        return len(_LEAST_TELLING_FIRST) + 1
    return len(_LEAST_TELLING_FIRST)
