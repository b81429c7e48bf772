"""The choice of the MED for route failover, and how it reaches the routes."""

from dataclasses import replace as replace_fields
from ipaddress import ip_address, ip_network

import pytest
from msgspec.structs import replace

from speaker.bgp.advertising.outbidding import (
    FIRST_MED,
    MAJORITY_STEP,
    MINORITY_STEP,
    NO_MED,
    RETURN_WAIT_S,
    Bidders,
    Outbidder,
)
from speaker.bgp.advertising.route_table import MED_UPDATES_PER_BATCH, RouteTable
from speaker.bgp.advertising.routes import decide
from speaker.bgp.exabgp import api
from speaker.bgp.peers.neighbors import resolve_peerings
from speaker.decide.peer_table import PeerEvent, PeerTable
from speaker.decide.route_failover import Kept
from speaker.decide.time_limits import GRACEFUL_RESTART_S, KUBERNETES_NOTICES_S, PATIENCE_S, READY_WAIT_S
from tests.support.builders_speaker import a_service
from tests.unit.speaker.bgp.builders import ME, SITE, a_cluster, an_ad, router, web
from tests.unit.speaker.peers import join

ROUTER = router("r", 1)
MED = 5000


def with_peer(cluster, peer=ROUTER):
    return replace(cluster, config=replace(cluster.config, peers=(peer,)))


class Speaker:
    """An Outbidder whose peers publish what a test says. All of them have ready Pods."""

    def __init__(self, peer=ROUTER, *, absent=(), annotated=True, has_shares=True, kept=Kept.WITHOUT_BFD, **published):
        self.outbidder = Outbidder()
        self.peers = PeerTable(ME)
        join(self.peers, *published)
        pods = {*published, *absent}
        self.missed_by = set()
        self.bidders = Bidders(
            cluster=with_peer(a_cluster(an_ad(route_failover=annotated)), peer),
            peers=self.peers,
            published=published,
            routes_kept=dict.fromkeys(published, kept),
            has_routes=True,
            has_joined=True,
            pods=lambda: pods,
            ready_pods=lambda: pods,
            answering_hosts=set(),
            misses_us=self.missed_by.__contains__,
            survives_rehash=lambda: has_shares,
        )
        self.med_at(0)

    def med_at(self, now):
        self.outbidder.update(self.bidders, now)
        return self.outbidder.med

    def lose(self, node, *, at=1, how=PeerEvent.DECLARED_DEAD, host=PeerEvent.PROBE_UNANSWERED):
        self.peers.handle(node, how, at)
        del self.bidders.published[node]
        del self.bidders.routes_kept[node]
        if host is not None:
            self.peers.handle(node, PeerEvent.WATCH_BEGAN, at)
            self.peers.handle(node, host, at)


def test_a_speaker_adopts_the_lowest_med_and_never_raises_it():
    speaker = Speaker(b=MED, c=MED + 1, d=None)
    assert (speaker.outbidder.med, speaker.outbidder.to_publish) == (MED, MED)
    speaker.bidders.published["b"] = FIRST_MED
    assert speaker.med_at(1) == MED


@pytest.mark.parametrize(("others", "step"), [("bc", MAJORITY_STEP), ("b", MINORITY_STEP)])
def test_a_majority_outbids_by_more_than_half_of_the_nodes_do(others, step):
    speaker = Speaker(**dict.fromkeys(others, MED))
    speaker.lose("b")
    assert [speaker.med_at(1), speaker.med_at(2)] == [MED - step] * 2


@pytest.mark.parametrize(("has_shares", "first_med"), [(True, MED), (False, MED - MAJORITY_STEP)])
def test_a_node_that_was_outbid_returns_later_only_if_its_rules_must_catch_up(has_shares, first_med):
    speaker = Speaker(has_shares=has_shares, b=MED, c=MED)
    speaker.bidders.published["b"] = MED - MAJORITY_STEP
    assert [speaker.med_at(10), speaker.med_at(10 + RETURN_WAIT_S)] == [first_med, MED - MAJORITY_STEP]


@pytest.mark.parametrize("returned_earlier", [False, True])
def test_a_node_that_was_cut_off_adopts_at_once_only_the_med_that_it_finds_at_its_return(returned_earlier):
    speaker = Speaker(b=MED, c=MED)
    speaker.lose("b")
    speaker.lose("c")
    own_med = speaker.med_at(1)
    join(speaker.peers, "b", "c")
    speaker.bidders.published.update(b=own_med, c=own_med)
    speaker.bidders.routes_kept.update(b=Kept.ANYWAY, c=Kept.ANYWAY)
    if returned_earlier:
        speaker.med_at(5)
    speaker.bidders.published["b"] = MED - MAJORITY_STEP
    assert speaker.med_at(10) == (own_med if returned_earlier else MED - MAJORITY_STEP)


def test_a_survivor_that_notices_a_death_after_another_follows_at_once():
    speaker = Speaker(b=MED, c=MED)
    speaker.bidders.published["b"] = MED - MAJORITY_STEP
    speaker.med_at(10)
    speaker.lose("c", at=10.1)
    assert speaker.med_at(10.1) == MED - MAJORITY_STEP


def test_the_med_never_falls_to_none():
    speaker = Speaker(b=3, c=3)
    speaker.lose("b")
    assert speaker.med_at(1) == 1


def test_without_shares_a_loss_must_outlast_a_pause():
    speaker = Speaker(has_shares=False, b=MED, c=MED)
    speaker.lose("b", host=None)
    assert speaker.med_at(1) == MED
    assert speaker.outbidder.wake_at == 1 + PATIENCE_S
    assert speaker.med_at(1 + PATIENCE_S) < MED


@pytest.mark.parametrize(
    ("kept", "how", "host", "is_outbid"),
    [
        (Kept.WITHOUT_BFD, PeerEvent.DECLARED_DEAD, PeerEvent.PROBE_ANSWERED, False),
        (Kept.WITHOUT_BFD, PeerEvent.DECLARED_DEAD, PeerEvent.PROBE_INCONCLUSIVE, False),
        (Kept.WITHOUT_BFD, PeerEvent.LEFT, PeerEvent.PROBE_UNANSWERED, False),
        (Kept.NOT, PeerEvent.DECLARED_DEAD, PeerEvent.PROBE_UNANSWERED, False),
        (Kept.FOR_RESTART, PeerEvent.DECLARED_DEAD, PeerEvent.PROBE_UNANSWERED, True),
        (Kept.FOR_RESTART, PeerEvent.LEFT, PeerEvent.PROBE_UNANSWERED, True),
        (Kept.FOR_RESTART, PeerEvent.LEFT, None, False),
    ],
)
def test_only_a_dead_host_whose_routes_remain_is_outbid(kept, how, host, is_outbid):
    speaker = Speaker(kept=kept, b=MED, c=MED)
    speaker.lose("b", how=how, host=host)
    assert (speaker.med_at(30) < MED) is is_outbid


@pytest.mark.parametrize(("host_answered_s", "is_outbid"), [(0, False), (10, True)])
def test_without_shares_a_node_is_left_to_bfd_unless_its_speaker_crashed_first(host_answered_s, is_outbid):
    speaker = Speaker(kept=Kept.FOR_RESTART, has_shares=False, b=MED, c=MED)
    speaker.peers.handle("b", PeerEvent.SUSPECTED, 1)
    speaker.lose("b", at=1 + host_answered_s)
    assert (speaker.med_at(30) < MED) is is_outbid


@pytest.mark.parametrize(("others", "step_without_routes"), [("b", 0), ("bc", MAJORITY_STEP)])
def test_a_node_without_a_majority_outbids_only_once_it_has_routes(others, step_without_routes):
    speaker = Speaker(**dict.fromkeys(others, MED))
    speaker.bidders = replace_fields(speaker.bidders, has_routes=False)
    speaker.lose("b")
    assert speaker.med_at(1) == MED - step_without_routes
    speaker.bidders = replace_fields(speaker.bidders, has_routes=True)
    assert speaker.med_at(2) < MED


@pytest.mark.parametrize(
    ("others", "missed_by", "step"), [("bc", "bc", 0), ("bc", "b", MAJORITY_STEP), ("b", "b", MINORITY_STEP)]
)
def test_only_a_minority_spares_a_node_that_has_declared_this_one_dead(others, missed_by, step):
    speaker = Speaker(**dict.fromkeys(others, MED))
    speaker.missed_by.update(missed_by)
    speaker.lose("b")
    assert speaker.med_at(1) == MED - step


def test_routes_without_a_med_hold_it_back_until_the_router_has_dropped_them():
    speaker = Speaker(b=NO_MED, c=MED)
    assert speaker.outbidder.med == NO_MED
    assert "the speakers on b send no MED" in speaker.outbidder.obstacle
    speaker.lose("b")
    assert (speaker.med_at(1), speaker.outbidder.to_publish) == (NO_MED, NO_MED)
    assert speaker.outbidder.wake_at == 1 + GRACEFUL_RESTART_S
    assert speaker.med_at(1 + GRACEFUL_RESTART_S) == MED


def test_a_long_hold_time_makes_new_speakers_wait_longer_for_a_missing_node():
    speaker = Speaker(router("r", 1, hold_time_s=300), absent=["c"], b=None)
    speaker.bidders = replace_fields(speaker.bidders, ready_pods=set)
    assert [speaker.med_at(299), speaker.med_at(300)] == [NO_MED, FIRST_MED]


def test_a_new_speaker_sends_the_highest_med_once_the_missing_hosts_have_answered():
    speaker = Speaker(absent=["b", "c"])
    speaker.bidders.answering_hosts.add("b")
    assert (speaker.med_at(1), speaker.outbidder.unknown) == (NO_MED, {"c"})
    speaker.bidders.answering_hosts.add("c")
    assert speaker.med_at(2) == FIRST_MED


def test_a_host_that_answers_without_a_ready_speaker_may_have_stale_routes():
    speaker = Speaker(absent=["b"])
    speaker.bidders = replace_fields(speaker.bidders, ready_pods=set, answering_hosts={"b"})
    assert (speaker.med_at(1), speaker.outbidder.unknown) == (NO_MED, {"b"})


def test_a_missing_node_whose_pod_stays_ready_is_not_dead():
    speaker = Speaker(absent=["b"])
    assert speaker.outbidder.wake_at == KUBERNETES_NOTICES_S
    assert [speaker.med_at(KUBERNETES_NOTICES_S - 1), speaker.med_at(KUBERNETES_NOTICES_S)] == [NO_MED, FIRST_MED]


def test_the_med_follows_a_new_annotation_when_the_shares_are_loaded():
    speaker = Speaker(annotated=False, b=MED)
    assert speaker.outbidder.to_publish == NO_MED
    speaker.bidders = replace_fields(speaker.bidders, cluster=with_peer(a_cluster(an_ad(route_failover=True))))
    assert [speaker.med_at(10), speaker.med_at(10 + READY_WAIT_S)] == [NO_MED, MED]


def a_table(cluster, services):
    table = RouteTable()
    table.set_peerings(resolve_peerings(cluster.config, SITE))
    for service in services:
        table.adopt(decide(service, cluster, ME))
    (routes,) = table.routes.values()
    return table, routes


def test_only_the_prefixes_of_an_annotated_advertisement_get_the_med():
    cluster = with_peer(a_cluster(an_ad("hosts", route_failover=True), an_ad("aggregate", aggregation_length=24)))
    table, routes = a_table(cluster, [web()])
    table.set_med(MED)
    assert table.update_meds()
    assert {str(prefix): route.med for prefix, route in routes.items()} == {"198.51.100.7/32": MED, "198.51.100.0/24": 0}
    (key,) = table.routes
    ((line, _),) = api.announce(key, [routes[ip_network("198.51.100.7/32")]])
    assert f" med {MED} " in line


@pytest.mark.parametrize("annotated", [False, True])
def test_only_routes_with_route_failover_are_worth_outbidding(annotated):
    cluster = with_peer(a_cluster(an_ad(route_failover=annotated)))
    assert a_table(cluster, [web()])[0].has_failover_routes("r") is annotated
    assert not a_table(cluster, [])[0].has_failover_routes("r")


def test_a_route_that_loses_route_failover_is_no_longer_worth_outbidding():
    table, _ = a_table(with_peer(a_cluster(an_ad(route_failover=True))), [web()])
    table.adopt(decide(web(), with_peer(a_cluster(an_ad())), ME))
    assert not table.has_failover_routes("r")


def test_a_new_med_reaches_many_routes_in_batches():
    count = MED_UPDATES_PER_BATCH + 50
    services = [a_service(f"s{number}", address=str(ip_address("198.51.100.0") + number)) for number in range(count)]
    table, routes = a_table(with_peer(a_cluster(an_ad(route_failover=True))), services)
    table.take_touched()
    table.set_med(MED)
    batches = []
    while table.has_outdated_meds:
        table.update_meds()
        batches.append(len(table.take_touched()))
    assert batches == [MED_UPDATES_PER_BATCH, 50]
    assert {route.med for route in routes.values()} == {MED}
    table.check_invariants()
