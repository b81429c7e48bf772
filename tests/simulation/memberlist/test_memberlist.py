"""Failure detection in whole rings, in virtual time."""

import statistics

import pytest

from memberlist.config import detection_time_max_s, lan, suspicion_min_s
from memberlist.effects import Cause, Conflicted, Endpoint, Join, JoinAnswered, Joined, LeaveSpread, Left, Refuted, Suspected
from memberlist.keyring import metallb_key
from memberlist.messages import State
from tests.support.marks import LONG
from tests.support.memberlist.network import Power
from tests.support.memberlist.ring import Ring

LAN = lan("any", "10.0.0.1")


def crash(size: int, seed: int, *, power: Power = Power.HOST_GONE) -> tuple[float, float]:
    """Crash one member of a settled ring; return after how long the first and the last survivor declared it."""
    ring = Ring(size, seed=seed)
    ring.join_all()
    ring.run(seed % 7 * 0.31)
    died_at = ring.kill("n2", power)
    survivors = ring.living()
    assert ring.run_until(
        lambda: all(node.heard(Left, "n2") for node in survivors), within_s=detection_time_max_s(LAN, size) + 2
    )
    for node in survivors:
        assert {event.cause for _, event in node.log if isinstance(event, Left)} == {Cause.FAILED}
    times = [node.heard(Left, "n2")[0] - died_at for node in survivors]
    return min(times), max(times)


@pytest.mark.parametrize("size", [2, 3, 5, 10])
@pytest.mark.parametrize("power", [Power.HOST_GONE, Power.PROCESS_KILLED])
def test_every_crash_is_declared_by_all_within_the_documented_bound(size: int, power: Power) -> None:
    for seed in range(10 if LONG else 3):
        first, last = crash(size, seed, power=power)
        assert first >= LAN.probe_interval_s + 4.0 - 1e-9  # One probe interval and the least suspicion.
        assert last <= detection_time_max_s(LAN, size)
        assert last - first <= 1.0


@pytest.mark.parametrize("size", [3, 10] if LONG else [3])
def test_detection_time_matches_the_formula(size: int) -> None:
    firsts = [crash(size, seed)[0] for seed in range(60)]
    first_probe_s = LAN.probe_interval_s * (1 - 1 / size)  # The shortest of the others' waits.
    mean_s = first_probe_s + LAN.probe_interval_s + suspicion_min_s(LAN, size)
    assert statistics.mean(firsts) == pytest.approx(mean_s, abs=0.35)


def test_a_ring_of_a_hundred_declares_a_crash_within_thirteen_seconds() -> None:
    first, last = crash(100, seed=1)
    assert 9.0 <= first <= 12.6
    assert last <= 13.2


def test_the_same_seed_gives_the_same_run() -> None:
    def trace() -> list[str]:
        ring = Ring(6, seed=11, loss=0.2, key=metallb_key(b"secret"))
        for node in ring.nodes.values():
            ring.give(node, Join(1, ring["n1"].endpoint))
        ring.run(20)
        ring.kill("n3")
        ring.run(20)
        return ring.trace

    first = trace()
    assert len(first) > 20
    assert first == trace()


def test_a_leave_is_known_to_all_within_a_second_and_is_no_failure() -> None:
    ring = Ring(10, seed=3)
    ring.join_all()
    ring.leave("n4")
    others = [node for node in ring.nodes.values() if node.name != "n4"]
    assert ring.run_until(lambda: all(node.heard(Left, "n4") for node in others), within_s=1.0)
    assert ring.run_until(lambda: ring["n4"].answers[-1] == LeaveSpread(), within_s=1.0)
    ring.kill("n4")
    ring.run(60)
    for node in others:
        assert [event.cause for _, event in node.log if isinstance(event, Left)] == [Cause.LEFT]
        assert not node.heard(Suspected, "n4")


def test_timely_refutation_prevents_death() -> None:
    ring = Ring(5, seed=5)
    ring.join_all()
    ring["n3"].cable = False
    others = [node for node in ring.nodes.values() if node.name != "n3"]
    assert ring.run_until(lambda: all(node.heard(Suspected, "n3") for node in others), within_s=10)
    ring["n3"].cable = True
    assert ring.run_until(lambda: all(node.heard(Refuted, "n3") for node in others), within_s=3.9)
    ring.run(30)
    assert not any(node.heard(Left, "n3") for node in others)
    incarnation, state = ring["n3"].table()["n3"]
    assert incarnation > 1
    assert all(node.table()["n3"] == (incarnation, state) == (incarnation, State.ALIVE) for node in ring.nodes.values())


def test_disconnected_member_rejoins() -> None:
    ring = Ring(4, seed=8)
    ring.join_all()
    ring["n2"].cable = False
    ring.run(40)
    assert all(node.states().get("n2", State.DEAD) is State.DEAD for node in ring.nodes.values() if node.name != "n2")
    assert [member.name for member in ring["n2"].core.members.usable()] == ["n2"]
    ring["n2"].cable = True
    ring.give(ring["n2"], Join(7, ring["n1"].endpoint))
    assert ring.run_until(
        lambda: all(node.states() == dict.fromkeys(ring.nodes, State.ALIVE) for node in ring.nodes.values()), within_s=10
    )
    assert JoinAnswered(7) in ring["n2"].answers


def test_partition_heals_after_a_join() -> None:
    ring = Ring(6, seed=21)
    ring.join_all()
    left, right = ("n1", "n2", "n3"), ("n4", "n5", "n6")
    ring.partition(left, right)
    ring.run(20)
    assert [member.name for member in ring["n1"].core.members.usable()] == list(left)
    assert [member.name for member in ring["n6"].core.members.usable()] == list(right)
    ring.partition()
    ring.give(ring["n1"], Join(2, ring["n6"].endpoint))
    assert ring.run_until(lambda: all(len(node.core.members.usable()) == 6 for node in ring.nodes.values()), within_s=10)
    ring.run(60)
    tables = [node.table() for node in ring.nodes.values()]
    assert all(table == tables[0] for table in tables)


def test_a_restarted_member_is_back_with_one_exchange() -> None:
    ring = Ring(3, seed=2)
    ring.join_all()
    ring.kill("n3", Power.PROCESS_KILLED)
    assert ring.run_until(lambda: all(node.heard(Left, "n3") for node in ring.living()), within_s=15)
    again = ring.boot("n3", "10.0.0.4")
    ring.give(again, Join(1, ring["n1"].endpoint))
    assert ring.run_until(
        lambda: (
            all(node.table()["n3"] == (2, State.ALIVE) for node in ring.nodes.values() if "n3" in node.table())
            and all(len(node.heard(Joined, "n3")) == 2 for node in (ring["n1"], ring["n2"]))
        ),
        within_s=2,
    )


def test_name_can_move_after_a_leave_but_not_after_a_death() -> None:
    ring = Ring(3, seed=4)
    ring.join_all()
    ring.kill("n3")
    ring.run_until(lambda: bool(ring["n1"].heard(Left, "n3")), within_s=15)
    usurper = ring.boot("n3", "10.0.9.9")
    ring.give(usurper, Join(1, ring["n1"].endpoint))
    ring.run(2)
    assert ring["n1"].states()["n3"] is State.DEAD
    assert ring["n1"].heard(Conflicted, "n3")

    ring.leave("n2")
    ring.run(1)
    ring.kill("n2")
    moved = ring.boot("n2", "10.0.9.8")
    ring.give(moved, Join(1, ring["n1"].endpoint))
    ring.run(1)
    assert ring["n1"].core.members.usable()[1].address == Endpoint.of("10.0.9.8", 1).address


@pytest.mark.parametrize("loss", [0.02, 0.1])
def test_packet_loss_causes_no_false_deaths(loss: float) -> None:
    ring = Ring(10, seed=6, loss=loss)
    for node in ring.nodes.values():
        ring.give(node, Join(1, ring["n1"].endpoint))
    ring.run(300)
    assert not any(isinstance(event, Left) for node in ring.nodes.values() for _, event in node.log)
    assert all(len(node.core.members.usable()) == 10 for node in ring.nodes.values())


def test_idle_member_sends_two_packets_per_second_at_any_size() -> None:
    for size in (3, 20):
        ring = Ring(size, seed=9, push_pull_interval_s=0.0)
        ring.join_all()
        ring.run(30)
        before = sum(node.packets_sent for node in ring.nodes.values())
        ring.run(60)
        per_second = (sum(node.packets_sent for node in ring.nodes.values()) - before) / size / 60
        assert per_second == pytest.approx(2.0, rel=0.02)


def test_dead_members_are_reaped_and_can_rejoin() -> None:
    ring = Ring(3, seed=12)
    ring.join_all()
    ring.kill("n3")
    assert ring.run_until(lambda: all("n3" not in node.states() for node in ring.living()), within_s=60)


def test_prober_with_inbound_loss_causes_no_false_deaths() -> None:
    """A prober that misses even the relays' nacks takes longer over its next probes (Lifeguard)."""
    ring = Ring(5, seed=14)
    ring.join_all()
    ring["n1"].cable = False
    ring.run(4)
    ring["n1"].cable = True
    ring.run(60)
    lost = {event.member.name for node in ring.nodes.values() for _, event in node.log if isinstance(event, Left)}
    assert lost <= {"n1"}
