"""Fast failover's vote on top of real memberlist cores in the simulated network: who marks whose Pods, under which fault."""

from __future__ import annotations

import random
from itertools import combinations

import pytest

from memberlist.effects import Left
from speaker.decide.peer_table import Host
from speaker.fast_failover.quorum import DEAD_NODES_MAX
from speaker.gossip.hosts.host_watch import LINGER_S
from tests.simulation.memberlist.voters import Voters
from tests.support.marks import LONG
from tests.support.memberlist.network import Power

SEEDS = range(150 if LONG else 2)


@pytest.mark.parametrize(("size", "victim", "marker"), [(3, "n1", "n2"), (3, "n3", "n1"), (9, "n5", "n1")])
def test_a_dead_host_is_marked_once_within_a_second(size: int, victim: str, marker: str) -> None:
    ring = Voters(size)
    ring.kill(victim)
    assert ring.run_until(lambda: bool(ring.marks), within_s=1)
    ring.run(10)
    assert ring.marks == [(marker, victim)]


def test_a_second_coordinator_does_not_mark_while_the_first_is_at_work() -> None:
    ring = Voters(5)
    ring.marking_s = 6
    ring.kill("n5")
    ring.run(15)
    assert ring.marks == [("n1", "n5")]


def test_the_second_coordinator_takes_over_if_the_first_dies_at_work() -> None:
    ring = Voters(7)
    ring.marking_s = 2
    ring.kill("n7")
    assert ring.run_until(lambda: bool(ring.marks), within_s=1)
    ring.kill("n1")
    ring.run(15)
    assert [marker for marker, victim in ring.marks if victim == "n7"] == ["n1", "n2"]


@pytest.mark.parametrize("seed", range(20 if LONG else 3))
@pytest.mark.parametrize(("pause_s", "marked"), [(2, False), (5, True)])
def test_pods_behind_udp_ports_are_marked_only_after_more_than_a_pause(pause_s: float, seed: int, *, marked: bool) -> None:
    ring = Voters(3 + seed % 3, seed=seed)
    ring.udp = True
    ring.freeze("n3", pause_s)
    ring.run(10)
    assert ring.marks == [("n1", "n3")]
    assert ring.udp_marks == (ring.marks if marked else [])


@pytest.mark.parametrize("old", [set(), {"n1", "n10", "n11"}, {"n1", "n10", "n11", "n12", "n13", "n14", "n15"}])
def test_every_speaker_learns_that_a_host_is_silent_and_that_it_answers_again(old: set[str]) -> None:
    ring = Voters(20, old=old)
    ring.kill("n5")
    ring.run(5)
    others = [one for name, one in ring.hosts.items() if name != "n5"]
    assert all(one.peers.with_host(Host.SILENT) == ["n5"] for one in others)
    ring.probers.clear()
    ring.run(10)
    assert 1 <= len(ring.probers) <= 3
    ring["n5"].power = Power.PROCESS_KILLED
    ring.run(1.5)
    assert not any(one.peers.with_host(Host.SILENT) for one in others)


@pytest.mark.parametrize("fault", ["killed", "stalled", "left", "port blocked"])
def test_a_lost_speaker_is_not_marked_until_its_host_dies_too(fault: str) -> None:
    ring = Voters(3)
    match fault:
        case "killed":
            ring.kill("n3", Power.PROCESS_KILLED)
        case "stalled":
            ring.stall("n3", 30)
        case "left":
            ring.leave("n3")
        case _:
            ring.firewalled.add("n3")
            ring.partition(["n1", "n2"], ["n3"])
    ring.run(10)
    assert ring["n1"].heard(Left, "n3")
    assert not ring.marks
    ring.firewalled.clear()
    ring.kill("n3")
    ring.run(2)
    assert ring.marked() == ["n3"]


@pytest.mark.parametrize(("size", "minority"), [(2, 1), (3, 1), (4, 2), (5, 2), (6, 3)])
def test_only_the_majority_side_of_a_partition_marks(size: int, minority: int) -> None:
    ring = Voters(size)
    names = list(ring.nodes)
    ring.partition(names[:minority], names[minority:])
    ring.run(10)
    assert ring.marked() == (names[:minority] if 2 * minority < size else [])


def test_a_minority_does_not_become_a_majority_with_time() -> None:
    ring = Voters(7)
    ring.partition(["n1", "n2", "n3"], ["n4", "n5", "n6", "n7"])
    ring.run(LINGER_S + 15)
    ring.marks.clear()
    ring["n3"].cable = False
    ring.run(5)
    assert ring["n1"].heard(Left, "n3")
    assert not ring.marks


@pytest.mark.parametrize("dead", [DEAD_NODES_MAX, DEAD_NODES_MAX + 2])
def test_a_mass_failure_marks_a_limited_number_of_nodes(dead: int) -> None:
    ring = Voters(12)
    for name in list(ring.nodes)[:dead]:
        ring.kill(name)
        ring.run(2)
    assert len(ring.marks) == DEAD_NODES_MAX


@pytest.mark.parametrize(("old", "marks"), [({"n1"}, [("n2", "n5")]), ({"n1", "n2"}, [])])
def test_speakers_that_do_not_vote_count_towards_the_cluster_size(old: set[str], marks: list[tuple[str, str]]) -> None:
    ring = Voters(5, old=old)
    ring.kill("n5")
    ring.run(5)
    assert ring.marks == marks


@pytest.mark.parametrize("seed", SEEDS)
def test_no_minority_marks_a_live_host_under_flapping_partitions_and_one_way_loss(seed: int) -> None:
    chance = random.Random(seed)  # noqa: S311
    size = chance.randint(4, 7)
    ring = Voters(size, seed=seed, old={f"n{chance.randint(1, size)}"} if seed % 2 else ())
    names = list(ring.nodes)
    for _ in range(12):
        chance.shuffle(names)
        split = chance.randint(1, size - 1)
        if chance.random() < 0.5:
            ring.partition(names[:split], names[split:])
        else:
            for one, other in combinations(names, 2):
                ring.link(one, other, cut=chance.random() < 0.5, loss=chance.choice((0, 0, 0.2)))
        ring.run(chance.choice((0.3, 0.8, 2, 5)))
        ring.heal()
        for name in names[1:]:
            ring.join(name, names[0])
        ring.run(chance.choice((0.1, 1, 3)))
    assert ring.wrong_deaths, "no live member was declared dead, so there was no vote"
