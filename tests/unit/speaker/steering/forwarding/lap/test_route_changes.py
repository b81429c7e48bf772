"""When all BGP IPs are unsettled."""

import pytest
from msgspec.structs import replace

from config.model import Config, Peer
from speaker.decide.peer_table import PeerEvent
from speaker.steering.forwarding.lap.route_changes import PAUSE_S, RouteChanges
from tests.support.builders_speaker import VIP, a_world
from tests.unit.speaker.peers import a_table

BGP = a_world(config=Config(peers=(Peer("tor", 64512, 64513, address=VIP + 1),))).cluster


def with_members(names):
    return replace(BGP, members=frozenset(names))


def test_a_change_of_the_routing_is_due_once():
    changes = RouteChanges(a_table("ab"))
    assert changes.follow_cluster(with_members("ab"))
    assert changes.take_due("ab", 0)

    assert not changes.follow_cluster(with_members("ab"))
    changes.follow_hosts()
    assert not changes.take_due("ab", 3600)


def test_a_cluster_without_bgp_peers_has_no_routing():
    changes = RouteChanges(a_table("ab"))
    assert not changes.follow_cluster(a_world().cluster)
    assert not changes.take_due("ab", 0)


def test_a_change_within_the_pause_is_covered_by_the_one_before():
    changes = RouteChanges(a_table("ab"))
    changes.follow_cluster(with_members("ab"))
    assert changes.take_due("ab", 10)

    changes.follow_cluster(with_members("a"))
    assert not changes.take_due("ab", 10 + PAUSE_S / 2)
    assert not changes.take_due("ab", 10 + PAUSE_S)

    changes.follow_cluster(with_members("ab"))
    assert changes.take_due("ab", 10 + PAUSE_S)


@pytest.mark.parametrize("probed", [(), (PeerEvent.PROBE_UNANSWERED,)], ids=["no result", "silent"])
@pytest.mark.parametrize(("event", "waits"), [(PeerEvent.SUSPECTED, True), (PeerEvent.LEFT, False)])
def test_a_change_waits_while_new_flows_would_visit_a_node_that_may_be_dead(event, waits, probed):
    peers = a_table("ab")
    changes = RouteChanges(peers)
    for each in (event, PeerEvent.WATCH_BEGAN, *probed):
        peers.handle("a", each, 0)
    changes.follow_hosts()

    assert changes.take_due("ab", 0) is not waits
    assert changes.take_due("b", 3600) is waits


def test_a_suspected_node_whose_host_answers_delays_nothing():
    changes = RouteChanges(a_table("ab", answering="a"))
    changes.follow_hosts()
    assert changes.take_due("ab", 0)
