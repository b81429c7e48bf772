"""What a speaker knows of the other nodes."""

import math

import pytest

from speaker.decide.health import BgpRestart, NodeHealth, Restart, Stopping, peer_id
from speaker.decide.peer_table import (
    Host,
    PeerEvent,
    PeerTable,
    Routes,
    Row,
    SpeakerState,
    routes_at,
    without_speaker_but_routes,
)
from speaker.decide.time_limits import KUBERNETES_NOTICES_S, PATIENCE_S, REPLACEMENT_S
from speaker.decide.world import Cluster, Node
from tests.unit.speaker.bgp.builders import router
from tests.unit.speaker.peers import a_table, join


def presumed_at(table, now):
    table.tick(now)
    return table.may_advertise(isolated=False)


def test_a_refuted_suspicion_leaves_no_trace():
    table = a_table("bc", silent="b")
    assert (table["b"].speaker, table.watched()) == (SpeakerState.SUSPECTED, {"b"})
    table.handle("b", PeerEvent.REFUTED, 1)
    assert table["b"] == Row(SpeakerState.ALIVE)


def test_a_dead_speaker_is_out_of_touch_until_it_reports_back():
    table = a_table("bc")
    table.handle("b", PeerEvent.SUSPECTED, 0)
    table.handle("c", PeerEvent.DECLARED_DEAD, 1)
    table.handle("b", PeerEvent.DECLARED_DEAD, 2)
    join(table, "c")
    assert (table.names, table.deaths(), table.out_of_touch()) == ({"me", "c"}, {"b": 2}, ["c", "b"])
    table.back_in_touch("c")
    assert table.out_of_touch() == ["b"]


def test_a_reset_forgets_the_members_but_not_the_dead():
    table = a_table("b", silent="c")
    table.reset(1)
    assert (table.names, table["b"].speaker, table["c"].speaker) == ({"me"}, SpeakerState.UNKNOWN, SpeakerState.DEAD)


def test_a_leave_is_forgotten_once_the_host_is_no_longer_watched():
    table = a_table("b", answering="b")
    table.handle("b", PeerEvent.LEFT, 0)
    table.tick(KUBERNETES_NOTICES_S)
    assert table["b"].speaker is SpeakerState.LEFT
    table.handle("b", PeerEvent.WATCH_ENDED, KUBERNETES_NOTICES_S)
    table.tick(KUBERNETES_NOTICES_S)
    assert table["b"].speaker is SpeakerState.UNKNOWN


def test_silence_counts_from_the_first_probe_until_an_answer():
    table = a_table("c", silent="b")
    table.handle("b", PeerEvent.PROBE_INCONCLUSIVE, 1)
    table.handle("b", PeerEvent.PROBE_UNANSWERED, 2)
    assert table["b"].silent_at == 0
    table.handle("b", PeerEvent.PROBE_ANSWERED, 3)
    assert table["b"].silent_at == math.inf


@pytest.mark.parametrize(("members", "expected"), [("", Host.UNCLEAR), ("d", Host.SILENT)])
def test_silence_must_be_shown_again_if_this_node_heard_nobody(members, expected):
    table = a_table(members, silent="bc")
    join(table, "b")
    assert table["c"].host is expected


def test_a_node_is_alone_only_if_probes_show_it():
    assert a_table("b", silent="b").is_alone()
    assert a_table("b", unclear="bc").is_alone()
    assert not a_table().is_alone()
    assert not a_table("b", silent="c").is_alone()
    assert not a_table(answering="b", unclear="c").is_alone()


def test_a_dead_speaker_may_advertise_for_the_length_of_a_pause():
    table = a_table("bc", ready="bc")
    table.handle("b", PeerEvent.SUSPECTED, 10)
    table.handle("b", PeerEvent.DECLARED_DEAD, 10.5)
    assert (presumed_at(table, 10.5), table.wake_at) == ({"b"}, 10 + PATIENCE_S)
    assert not presumed_at(table, table.wake_at)
    assert table.may_advertise(isolated=True) == {"b"}


def test_the_last_peer_counts_as_firewalled_once_kubernetes_could_have_noticed_its_death():
    table = a_table(silent="b", ready="b")
    assert (presumed_at(table, 10), table.wake_at) == (set(), KUBERNETES_NOTICES_S)
    assert presumed_at(table, table.wake_at) == {"b"}


@pytest.mark.parametrize(("outage", "is_firewalled"), [((0, 100), False), ((70, 100), True), ((50, 55), True)])
def test_time_without_an_api_server_does_not_make_the_last_peer_firewalled(outage, is_firewalled):
    begins_at, ends_at = outage
    table = PeerTable("me", lambda: "b", lambda now: min(now, ends_at) if now >= begins_at else -math.inf)
    join(table, "b")
    table.handle("b", PeerEvent.DECLARED_DEAD, 0)
    presumed = [bool(presumed_at(table, now)) for now in (10, KUBERNETES_NOTICES_S, 100, 100 + KUBERNETES_NOTICES_S)]
    assert presumed == [False, is_firewalled, is_firewalled, True]


def test_ready_speakers_that_were_never_joined_count_as_firewalled():
    assert presumed_at(a_table(ready="bc"), 0) == {"b", "c"}


def test_a_death_is_confirmed_only_if_the_pod_was_ready_at_the_time():
    ready = {"b"}
    table = a_table(silent="bc", ready=ready)
    table.tick(5)
    assert table.confirmed_deaths == 0
    ready.clear()
    assert table.tick(6)
    assert table.confirmed_deaths == 1


def test_a_speaker_that_has_left_is_not_firewalled_but_its_successor_may_be():
    ready = {"b"}
    table = a_table("b", ready=ready)
    table.handle("b", PeerEvent.LEFT, 0)
    assert not presumed_at(table, 0)
    assert not presumed_at(table, 1000)
    ready.clear()
    table.tick(1001)
    ready.add("b")
    assert presumed_at(table, 1002) == {"b"}
    assert table.confirmed_deaths == 0


def test_only_a_router_that_had_a_session_retains_routes():
    working = router("working", 1, graceful_restart=True)
    refusing = router("refusing", 2, graceful_restart=True)
    running = NodeHealth(bgp=True, peers_down=(peer_id("refusing"),))
    unconfigured = NodeHealth()
    starting = NodeHealth(restart=Restart(bgp=BgpRestart.OPENING), peers_down=(peer_id("working"), peer_id("refusing")))
    table = a_table("b")
    for report in (running, unconfigured, starting):
        table.follow_sessions({"b": report})
    health = table.with_earlier_sessions({"b": starting})
    cluster = Cluster(nodes={"b": Node("b")}, health=health)
    assert routes_at(working, "b", cluster) is Routes.RETAINED
    assert routes_at(refusing, "b", cluster) is Routes.NONE


@pytest.mark.parametrize(("has_session", "expected"), [(True, {"b"}), (False, set())])
def test_routes_are_presumed_only_for_a_speaker_that_had_a_session(has_session, expected):
    table = a_table("bc", ready="bc")
    table.follow_sessions({"b": NodeHealth(bgp=has_session, peers_down=(peer_id("refusing"),))})
    table.handle("b", PeerEvent.DECLARED_DEAD, 0)
    assert presumed_at(table, 0) == expected


def after_a_leave(**node):
    table = a_table("bc")
    table.follow_cluster(Cluster(nodes={"b": Node("b", **node)}))
    table.handle("b", PeerEvent.LEFT, 0)
    table.handle("b", PeerEvent.WATCH_BEGAN, 0)
    return table


def restarting_at(table, now):
    table.tick(now)
    return table.restarting


def test_a_node_restarts_its_speaker_for_a_limited_time():
    table = after_a_leave()
    assert (restarting_at(table, 1), table.wake_at) == ({"b"}, REPLACEMENT_S)
    assert not restarting_at(table, REPLACEMENT_S)


def test_a_restart_ends_when_the_host_is_silent_for_longer_than_a_pause():
    table = after_a_leave()
    table.handle("b", PeerEvent.PROBE_UNANSWERED, 5)
    assert (restarting_at(table, 5), table.wake_at) == ({"b"}, 5 + PATIENCE_S)
    assert not restarting_at(table, 5 + PATIENCE_S)


def test_a_shutdown_is_no_restart():
    table = after_a_leave()
    table.shutdown_announced("b")
    assert not restarting_at(table, 1)
    assert not restarting_at(after_a_leave(draining=True), 1)


@pytest.mark.parametrize(
    ("last", "has_routes"),
    [
        (NodeHealth(bgp=True), True),
        (NodeHealth(restart=Restart(bgp=BgpRestart.INTERRUPTED)), True),
        (NodeHealth(restart=Restart(Stopping.MAY_SHUT_DOWN, BgpRestart.INTERRUPTED)), False),
        (NodeHealth(), False),
    ],
)
def test_a_replaced_speaker_leaves_routes_behind_if_it_had_sessions(last, has_routes):
    cluster = Cluster(restarting=frozenset("b"), departed={"b": last})
    assert without_speaker_but_routes(cluster) == ({"b"} if has_routes else set())
