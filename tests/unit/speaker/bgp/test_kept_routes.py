"""What a node says of its routes, so that the others know whether to outbid it."""

import math

import pytest
from msgspec.structs import replace

from speaker.bgp.advertising.kept_routes import SETTLE_S, KeptRoutes, kept_by_router
from speaker.bgp.model import PeerOpen
from speaker.bgp.peers.neighbors import resolve_peerings
from speaker.bgp.state import NeighborState
from speaker.decide.route_failover import Kept
from tests.unit.speaker.bgp.builders import SITE, a_cluster, router


def a_session(*, we_offer=False, router_offers=False, up=True, established=1):
    config = replace(a_cluster().config, peers=(router("r", 1, graceful_restart=we_offer),))
    (peering,) = resolve_peerings(config, SITE).peerings
    restart_s = 120 if router_offers else None
    opened = PeerOpen(peering.neighbor.key, asn=64513, router_id="192.0.2.1", hold_time_s=90, graceful_restart_s=restart_s)
    return NeighborState(peering.neighbor, {}, up=up, established=established, peer=opened)


@pytest.mark.parametrize(
    ("session", "has_bfd", "kept"),
    [
        (a_session(), False, Kept.WITHOUT_BFD),
        (a_session(), True, Kept.NOT),
        (a_session(we_offer=True), True, Kept.NOT),
        (a_session(we_offer=True, router_offers=True), True, Kept.FOR_RESTART),
        (a_session(we_offer=True, router_offers=True), False, Kept.ANYWAY),
        (a_session(up=False), False, Kept.NOT),
        (a_session(we_offer=True, up=False), False, Kept.ANYWAY),
        (a_session(we_offer=True, up=False, established=0), False, Kept.NOT),
    ],
)
def test_a_router_keeps_routes_by_the_state_of_its_sessions(session, has_bfd, kept):
    assert kept_by_router(session, has_routes=True, has_bfd=has_bfd, is_starting=False) == kept
    assert kept_by_router(session, has_routes=False, has_bfd=has_bfd, is_starting=False) == Kept.NOT


@pytest.mark.parametrize(("we_offer", "kept"), [(True, Kept.ANYWAY), (False, Kept.NOT)])
def test_the_routes_of_the_previous_speaker_count_with_graceful_restart(we_offer, kept):
    session = a_session(we_offer=we_offer, up=False, established=0)
    assert kept_by_router(session, has_routes=False, has_bfd=False, is_starting=True) == kept


def test_a_reason_is_published_at_once_and_ends_late():
    routes = KeptRoutes()
    assert routes.update(Kept.ANYWAY, 0) == Kept.ANYWAY
    assert routes.wake_at == math.inf
    assert routes.update(Kept.FOR_RESTART, 100) == Kept.ANYWAY
    assert routes.update(Kept.FOR_RESTART, 101) == Kept.ANYWAY
    assert routes.wake_at == 100 + SETTLE_S
    assert routes.update(Kept.FOR_RESTART, 100 + SETTLE_S) == Kept.FOR_RESTART
    assert routes.wake_at == math.inf
