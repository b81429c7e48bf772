"""Fast failover's vote on top of real memberlist cores in the simulated network: who marks whose Pods, under which fault."""

from __future__ import annotations

import random
from collections.abc import Collection, Iterable
from itertools import combinations

import pytest

from memberlist import profiles
from memberlist.effects import Left, MemberEvent, SendMessage
from speaker.failover.host_probe import ROUND_S, ROUNDS
from speaker.failover.quorum import (
    DEAD_NODES_MAX,
    INCIDENT_S,
    PROBE_PAUSE_S,
    VOTE_TTL_S,
    Effect,
    HostState,
    Mark,
    Probe,
    Quorum,
    Send,
)
from tests.marks import LONG
from tests.simulation.network import Power
from tests.simulation.ring import Node, Ring

SEEDS = range(150 if LONG else 2)


class Speakers(Ring):
    """A ring whose members vote, except the `old` ones. Cut links to a `firewalled` node affect only the memberlist port."""

    def __init__(self, size: int, *, seed: int = 0, old: Collection[str] = ()) -> None:
        super().__init__(
            size, seed=seed, checked=False, recorded=False, configure=lambda *where: profiles.configured("subsecond", *where)
        )
        self.marks: list[tuple[str, str]] = []
        self.firewalled: set[str] = set()
        self._quorums = {name: Quorum(name, lambda: self.nodes) for name in self.nodes if name not in old}
        self._timers: set[tuple[str, float]] = set()
        self._cut_at: dict[tuple[str, str], float] = {}
        self.join_all()

    def marked(self) -> list[str]:
        return sorted(victim for _, victim in self.marks)

    def _note(self, node: Node, event: MemberEvent) -> None:
        super()._note(node, event)
        if node.name in self._quorums:
            self.clock.after(0, self._execute, node, self._quorums[node.name].handle(event, self.now))

    def _execute(self, node: Node, effects: Iterable[Effect] = ()) -> None:
        if node.power is not Power.ON:
            return
        quorum = self._quorums[node.name]
        for effect in (*effects, *quorum.tick(self.now)):
            match effect:
                case Send(to=to, payload=payload):
                    self.give(node, SendMessage(to, payload))
                case Probe():
                    self.clock.after(ROUNDS * ROUND_S, self._probed, node, effect)
                case Mark(node=victim):
                    self._check_majority(node.name, victim)
                    self.marks.append((node.name, victim))
                    self.clock.after(0.05, lambda: self._execute(node, quorum.marked(self.now, complete=True)))
        if (at := quorum.wake_at()) is not None and (node.name, at) not in self._timers:
            self._timers.add((node.name, at))
            self.clock.at(at, self._execute, node)

    def _reaches(self, node: Node, name: str) -> bool:
        if {node.name, name} & self.firewalled:
            return True
        if self.network.passes(node, self[name]) and not self.network.between(self[name], node).cut:
            return True
        self._cut_at[node.name, name] = self.now
        return False

    def _probed(self, node: Node, probe: Probe) -> None:
        silence = HostState.SILENT if self._reaches(node, probe.control.name) else HostState.UNKNOWN
        host = HostState.ALIVE if self._reaches(node, probe.target.name) else silence
        self._execute(node, self._quorums[node.name].probed(probe.target.name, host, self.now))

    def _check_majority(self, marker: str, victim: str) -> None:
        """The safety property, judged by the state of the network and not by the votes."""
        cut_off = {
            name for (name, to), at in self._cut_at.items() if to == victim and self.now - at <= VOTE_TTL_S + PROBE_PAUSE_S
        }
        assert marker in cut_off
        assert 2 * len(cut_off) > len(self.nodes), f"{marker} marked {victim}, which only {cut_off} could not reach"


@pytest.mark.parametrize(("size", "victim", "marker"), [(3, "n1", "n2"), (3, "n3", "n1"), (9, "n5", "n1")])
def test_a_dead_host_is_marked_once_within_a_second(size: int, victim: str, marker: str) -> None:
    ring = Speakers(size)
    ring.kill(victim)
    assert ring.run_until(lambda: bool(ring.marks), within_s=1)
    ring.run(10)
    assert ring.marks == [(marker, victim)]


@pytest.mark.parametrize("fault", ["killed", "stalled", "left", "port blocked"])
def test_a_lost_speaker_is_not_marked_until_its_host_dies_too(fault: str) -> None:
    ring = Speakers(3)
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
    ring = Speakers(size)
    names = list(ring.nodes)
    ring.partition(names[:minority], names[minority:])
    ring.run(10)
    assert ring.marked() == (names[:minority] if 2 * minority < size else [])


def test_a_minority_does_not_become_a_majority_with_time() -> None:
    ring = Speakers(7)
    ring.partition(["n1", "n2", "n3"], ["n4", "n5", "n6", "n7"])
    ring.run(INCIDENT_S + 15)
    ring.marks.clear()
    ring["n3"].cable = False
    ring.run(5)
    assert ring["n1"].heard(Left, "n3")
    assert not ring.marks


@pytest.mark.parametrize("dead", [DEAD_NODES_MAX, DEAD_NODES_MAX + 2])
def test_a_mass_failure_marks_a_limited_number_of_nodes(dead: int) -> None:
    ring = Speakers(12)
    for name in list(ring.nodes)[:dead]:
        ring.kill(name)
        ring.run(2)
    assert len(ring.marks) == DEAD_NODES_MAX


@pytest.mark.parametrize(("old", "marks"), [({"n1"}, [("n2", "n5")]), ({"n1", "n2"}, [])])
def test_speakers_that_do_not_vote_count_towards_the_cluster_size(old: set[str], marks: list[tuple[str, str]]) -> None:
    ring = Speakers(5, old=old)
    ring.kill("n5")
    ring.run(5)
    assert ring.marks == marks


@pytest.mark.parametrize("seed", SEEDS)
def test_no_minority_marks_a_live_host_under_flapping_partitions_and_one_way_loss(seed: int) -> None:
    chance = random.Random(seed)  # noqa: S311
    size = chance.randint(4, 7)
    ring = Speakers(size, seed=seed, old={f"n{chance.randint(1, size)}"} if seed % 2 else ())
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
