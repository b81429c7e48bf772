"""Explains why no BGP peer gets a Service's routes, from the speakers' /status or else by running their planners. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache
from typing import Final, NamedTuple

from config.model import ServiceKey
from config.text import join_limited
from controller import observe
from controller.decide.announced import advertisements_of
from lbctl.analysis.findings import down_reason
from lbctl.analysis.planners.bgp_routes import BgpSimulator, Routes
from lbctl.analysis.planners.prediction import ElectionSimulator, compiled
from lbctl.analysis.services.announcements import bgp_reports, can_send_any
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
    causes = []
    for node, bgp in bgp_reports(facts).items():
        for peer, verdict in bgp.services.get(key, {}).items():
            session = bgp.peers.get(peer)
            if not verdict.prefixes:
                if verdict.reason != Reason.NO_MATCHING_BGP_ADVERTISEMENT:
                    causes.append(Cause(verdict.reason, f"{node} does not advertise it to {peer}: {verdict.detail}"))
            elif session is None or not session.up:
                return Cause(SESSION_DOWN, f"the BGP session between {node} and {peer} is down: {down_reason(session)}")
            elif not can_send_any(session, verdict.prefixes):
                causes.append(Cause(Reason.FAMILY_NOT_CARRIED.value, f"{node} cannot send its routes to {peer}"))
    return max(causes, key=_rank, default=None)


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
    return max(_causes(ServiceKey(key), routes), key=_rank, default=no_speaker)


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


def _causes(key: ServiceKey, routes: Routes) -> Iterator[Cause]:
    for node, place in routes.places.items():
        verdicts = peer_verdicts(decide(routes.services[key], place.cluster, node), place.neighborhood)
        if not verdicts:
            yield Cause(Reason.PEER_ELSEWHERE.value, f"the nodeSelectors of no BGPPeer match {node}")
        for verdict in verdicts:
            if verdict.prefixes:
                yield Cause(NOT_REPORTED, f"{node} should advertise it to {verdict.peer}, but has not reported that")
            else:
                yield Cause(verdict.reason.value, f"{node} does not advertise it to {verdict.peer}: {verdict.detail}")


def _rank(cause: Cause) -> int:
    """Return how well a cause explains the missing routes; the highest is shown."""
    if cause.reason in _LEAST_TELLING_FIRST:
        return _LEAST_TELLING_FIRST.index(cause.reason)
    if cause.reason == NOT_REPORTED:
        return len(_LEAST_TELLING_FIRST) + 1
    return len(_LEAST_TELLING_FIRST)
