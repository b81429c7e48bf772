from math import inf

import pytest

from api_ip.election import MAX_PEERS, Election, Reason
from api_ip.heartbeat import State
from tests.simulation.api_ip import Lan


@pytest.fixture(params=range(5))
def lan(request):
    return Lan(request.param)


def assert_nothing_moves(lan, seconds=20):
    lan.run(seconds)
    assert (lan.claims, lan.holders()) == ([], [lan.holder])


def successor(lan, seconds):
    lan.run(seconds)
    (holder,) = set(lan.holders()) - {lan.holder}
    return holder


def test_a_power_cut_moves_the_ip_after_the_timeout_to_a_ready_node(lan):
    lan.standbys[0].ready = False
    lan.holder.power_off()
    assert successor(lan, 2.7) is lan.standbys[1]


def test_the_last_announcement_does_not_delay_the_move_if_it_is_read_late(lan):
    lan.holder.power_off()
    lan.run(0.6)
    for node in lan.standbys:
        node.receive(lan.holder, "answer")
    assert successor(lan, 2.1)


def test_an_unready_holder_hands_over_within_a_second_and_does_not_take_the_ip_back(lan):
    lan.holder.ready = False
    new = successor(lan, 0.8)
    lan.holder.ready = True
    lan.run(20)
    assert lan.holders() == [new]


def test_a_stopping_holder_hands_over_to_a_node_that_is_not_stopping(lan):
    lan.holder.election.stopping = lan.standbys[0].election.stopping = True
    assert successor(lan, 0.8) is lan.standbys[1]


@pytest.mark.parametrize(("seconds", "deaf"), [(1.9, True), (5, False)])
def test_a_pause_of_the_holder_moves_nothing(lan, seconds, deaf):
    lan.holder.pause(seconds, deaf=deaf)
    assert_nothing_moves(lan)


def test_a_quick_restart_moves_nothing(lan):
    lan.holder.kill()
    lan.run(5)
    lan.holder.start()
    assert_nothing_moves(lan)


@pytest.mark.parametrize("fault", ["crash", "pause", "carrier"])
def test_a_holder_that_returns_late_causes_no_second_move(lan, fault):
    if fault == "crash":
        lan.holder.kill()
    lan.holder.pause(8.1 * (fault == "pause"), deaf=True)
    lan.holder.carrier = fault != "carrier"
    new = successor(lan, 8)
    lan.holder.carrier = True
    if fault == "crash":
        lan.holder.start()
    lan.run(2)
    assert lan.holders() == [new]


def test_a_starved_standby_does_not_take_its_deafness_for_silence(lan):
    for _ in range(50):
        lan.standbys[0].pause(3, deaf=True)
        lan.run(3.001)
    assert_nothing_moves(lan)


def test_a_pause_of_all_nodes_moves_nothing(lan):
    for node in lan.nodes:
        node.pause(6 + 1.5 * (node is lan.holder), deaf=True)
    assert_nothing_moves(lan)


def test_a_standby_without_carrier_does_not_claim(lan):
    lan.standbys[0].carrier = False
    assert_nothing_moves(lan)


def test_a_tenth_of_the_frames_may_be_lost(lan):
    lan.loss = 0.1
    assert_nothing_moves(lan, 300)


def test_the_ip_stays_while_no_api_server_is_ready_and_if_the_holders_recovers_last(lan):
    for node in lan.nodes:
        node.ready = False
    lan.run(30)
    for node in lan.standbys:
        node.ready = True
    lan.run(4)
    lan.holder.ready = True
    assert_nothing_moves(lan)


def test_an_unready_node_that_returns_from_a_partition_moves_nothing(lan):
    isolated = lan.standbys[0]
    isolated.side, isolated.ready = 1, False
    assert successor(lan, 6 + lan.random.random()).election.reason is Reason.LAST_RESORT
    isolated.side, lan.claims = 0, []
    assert_nothing_moves(lan)


def test_a_foreign_host_keeps_the_ip(lan):
    for node in lan.nodes:
        node.kill()
    lan.holder.bound_until = inf
    lan.standbys[0].start()
    assert_nothing_moves(lan, 60)
    assert lan.standbys[0].election.foreign_host(lan.now) == lan.holder.mac


def test_a_holder_leaves_the_ip_to_another_program_on_its_node():
    election = Election(b"a", 2.5, 0, 0, bound=True)
    election.on_bound_by_other_program(0)
    assert (election.holding, election.step(0).heartbeat) == (False, None)


def test_a_check_that_timed_out_during_our_own_stall_is_no_failure(lan):
    election = lan.holder.election
    election.on_check(lan.now + 1.9, began=lan.now - 0.7, ready=False)
    assert election.step(lan.now + 1.9).heartbeat is State.READY


def test_the_winner_of_two_holders_announces_again_soon_but_not_for_every_frame(lan):
    election, announced = lan.holder.election, []
    start = election.wake_at
    assert election.step(start).announce
    for tick in range(1, 200):
        election.on_heartbeat(start + tick / 100, b"\xfe" * 6, State.READY)
        announced += [tick / 100] * election.step(start + tick / 100).announce
    assert announced[0] < 0.1
    assert len(announced) <= 8


def test_only_a_few_peers_are_remembered():
    election = Election(b"a", 2.5, 0, 0, bound=False)
    for number in range(100):
        election.on_heartbeat(0, number.to_bytes(6), State.READY)
    assert len(election._peers) == MAX_PEERS
