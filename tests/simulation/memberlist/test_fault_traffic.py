"""What a fault costs each node does not grow with the cluster.

All members are real cores with the speaker's host watch, vote and joining. A switch has forgotten a dead host's MAC address, so
every frame for that host counts at every node.
"""

from __future__ import annotations

import heapq
import random
from collections import Counter
from collections.abc import Iterable, Sequence

import pytest

from memberlist.effects import CheckLiveness, Effect, Endpoint, Joined, Left, MemberEvent, OpenStream, SendPacket
from memberlist.effects import Join as Dial
from memberlist.safeguards import CHECKERS, RESTART_LIMIT_S
from speaker.decide.peer_table import Host
from speaker.gossip.hosts.host_probe import ROUNDS
from speaker.gossip.hosts.host_watch import ProbeHost
from speaker.gossip.joining import Join, JoinState
from tests.simulation.memberlist.voters import Voters
from tests.support.marks import long
from tests.support.memberlist.network import Power
from tests.support.memberlist.ring import PORT, Node

PROBE_PACKETS = 2 * (ROUNDS + 2 * (ROUNDS - 1))
"""Pings and SYNs of one probe of a silent host, and at most as many for the wait for a late reply."""
CONNECTION_PACKETS = 4
SIZES = [10, 100, pytest.param(1000, marks=[long, pytest.mark.timeout(3600)])]  # Minutes of CPU, at low priority.


class Switch(Voters):
    """A settled cluster. `packets` counts what is addressed to each node."""

    def __init__(self, size: int, profile: str, seed: int = 0) -> None:
        self.packets: Counter[str] = Counter()
        self._joins: dict[str, JoinState] = {}
        super().__init__(size, seed=seed, profile=profile, safeguards=True)
        self.run(6)

    def _form(self) -> None:
        """Fill the tables directly: a thousand members take a quarter of an hour to join."""
        statements = [one.core.members.own_alive() for one in self.nodes.values()]
        members = {name: one.core.members.own.seen() for name, one in self.nodes.items()}
        pods = {one.endpoint.address: name for name, one in self.nodes.items()}
        for name, node in self.nodes.items():
            for one in statements:
                node.core.members.alive(one, 0)
            node.core.members._queue.prune(0)
            self.hosts[name].peers.members.update((other, one) for other, one in members.items() if other != name)
            self._joins[name] = JoinState(random.Random(name))  # noqa: S311
            self._members_changed(node)
            self._joins[name].pods_listed({ip: other for ip, other in pods.items() if other != name}, 0)
            self._set_timer(node)

    def _members_changed(self, node: Node) -> None:
        names = self.hosts[node.name].peers.names
        searches = node.name in heapq.nsmallest(CHECKERS, names)
        self._dial(node, self._joins[node.name].members_changed(names, self.now, search=searches))

    def _dial(self, node: Node, effects: Iterable[object] = ()) -> None:
        state = self._joins[node.name]
        for effect in (*effects, *state.tick(self.now)):
            for seed in effect.seeds if isinstance(effect, Join) else ():
                node.joins += 1
                self.give(node, Dial(node.joins, Endpoint(seed, PORT), effect.limit_s))
                self.clock.after(
                    effect.limit_s, lambda seed=seed: self._dial(node, state.join_ended(seed, self.now, answered=False))
                )
        if (at := state.wake_at()) is not None and (f"join {node.name}", at) not in self._timers:
            self._timers.add((f"join {node.name}", at))
            self.clock.at(at, self._dial, node)

    def _note(self, node: Node, event: MemberEvent) -> None:
        super()._note(node, event)
        if isinstance(event, Joined | Left):
            self.clock.after(0, self._members_changed, node)

    def _carry_out(self, node: Node, effects: Sequence[Effect]) -> None:
        for effect in effects:
            if isinstance(effect, SendPacket | OpenStream | CheckLiveness):
                to = self._at[int(effect.to.address)]
                connects = 2 if to.power is Power.HOST_GONE else CONNECTION_PACKETS
                self.packets[to.name] += 1 if isinstance(effect, SendPacket) else connects
        super()._carry_out(node, effects)

    def _probe(self, node: Node, probe: ProbeHost) -> None:
        self.packets[probe.target.name] += PROBE_PACKETS if self[probe.target.name].power is Power.HOST_GONE else 2
        self.packets.update(one.name for one in probe.controls)
        super()._probe(node, probe)


def after_a_power_cut(size: int, profile: str) -> tuple[float, float]:
    """Return the packets per second at the average survivor and at the busiest, over 15 s."""
    ring = Switch(size, profile)
    ring.packets.clear()
    cut_at = ring.kill("n3")
    ring.run(15)
    survivors = [one for one in ring.nodes.values() if one.name != "n3"]
    slowest_s = max(one.heard(Left, "n3")[0] for one in survivors) - cut_at
    assert slowest_s < {"subsecond": 1, "patient": 3.6}[profile] * (1 if size <= 100 else 2)
    assert (ring.marked(), ring.wrong_deaths) == (["n3"], [])
    assert all(ring.hosts[one.name].peers.with_host(Host.SILENT) for one in survivors)
    flooded = ring.packets.pop("n3")
    return (flooded + ring.packets.total() / len(survivors)) / 15, (flooded + max(ring.packets.values())) / 15


@pytest.mark.parametrize("profile", ["subsecond", "patient"])
@pytest.mark.parametrize("size", SIZES)
def test_a_power_cut_costs_each_node_the_same_in_a_cluster_of_any_size(size: int, profile: str) -> None:
    mean, busiest = after_a_power_cut(size, profile)
    assert mean < 150
    assert busiest < 150 + 2 * size / 15, "a coordinator also gets a vote or two from each speaker"


@pytest.mark.parametrize("profile", ["subsecond", "patient"])
@pytest.mark.parametrize("size", SIZES)
def test_stalled_speaker_is_neither_flooded_nor_declared_dead(size: int, profile: str) -> None:
    ring = Switch(size, profile)
    ring.packets.clear()
    ring.stall("n3", 3)
    ring.run(5)
    assert ring.packets["n3"] / 5 < 100
    ring.run(2)
    assert not ring.wrong_deaths
    assert not any(one.core.members.suspects() for one in ring.nodes.values())


@pytest.mark.parametrize("seed", range(3))
def test_all_wait_for_a_crashed_speaker_even_if_its_checkers_die(seed: int) -> None:
    ring = Switch(20, "subsecond", seed)
    crashed_at = ring.kill("n3", Power.PROCESS_KILLED)
    ring.run(6)
    checkers = {"n1", "n10", ring["n1"].core.members.get("n3").suspicion.accuser}
    for name in checkers:
        ring.kill(name)
    ring.run(RESTART_LIMIT_S)
    for one in ring.living():
        assert RESTART_LIMIT_S <= one.heard(Left, "n3")[0] - crashed_at < RESTART_LIMIT_S + 2
        assert all(one.heard(Left, name) for name in checkers)


def test_cpu_starved_speaker_declares_only_a_real_death() -> None:
    ring = Switch(2, "patient")

    def starve(stalls: int) -> None:
        for _ in range(stalls):
            ring.stall("n1", 0.5)
            ring.run(0.501)

    starve(40)
    assert not ring["n1"].heard(Left, "n2")
    ring.kill("n2")
    starve(10)
    assert ring["n1"].heard(Left, "n2")
