"""The safeguards against false positives, on member cores in virtual time."""

from memberlist.effects import BePatient, ExpectNoRestart, Isolated, IsolationEnded, Joined, Left
from memberlist.messages import Dead, State
from memberlist.profiles import configured
from memberlist.safeguards import BACK_OFF_S, RESTART_LIMIT_S
from tests.support.memberlist.network import Power
from tests.support.memberlist.ring import Ring


def a_ring(profile: str, size: int = 3) -> Ring:
    ring = Ring(size, seed=1, configure=lambda name, address: configured(profile, name, address, safeguards=True))
    ring.join_all()
    return ring


def cut_off(ring: Ring, name: str, seconds: float) -> None:
    ring.partition([name], [other for other in ring.nodes if other != name])
    ring.run(seconds)
    ring.heal()


def test_a_refused_connection_delays_the_death_until_the_restart_limit() -> None:
    ring = a_ring("subsecond")
    killed_at = ring.kill("n2", Power.PROCESS_KILLED)
    ring.run(RESTART_LIMIT_S + 1)
    (dead_at,) = ring["n1"].heard(Left, "n2")
    assert dead_at - killed_at >= RESTART_LIMIT_S


def test_no_restart_is_awaited_for_a_suspect_if_the_application_expects_none() -> None:
    ring = a_ring("subsecond")
    ring.kill("n2", Power.PROCESS_KILLED)
    ring.run(2)
    for name in ("n2", "n3", "unknown"):
        ring.give(ring["n1"], ExpectNoRestart(name))
    assert ring["n1"].states()["n2"] is State.DEAD
    assert ring["n1"].states()["n3"] is State.ALIVE


def test_unconfirmed_death_is_doubted_and_refuted() -> None:
    ring = a_ring("subsecond")
    members = ring["n1"].core.members
    members.tell_now(Dead(members.get("n2").incarnation, "n2", "n1"), ring["n3"].endpoint)
    before = members.get("n2").incarnation
    ring.run(2)
    assert members.get("n2").incarnation > before
    assert ring["n3"].heard(Left, "n2") == []


def test_a_deaf_member_stays_dead_when_it_stops_asking_for_patience() -> None:
    ring = a_ring("subsecond", 2)
    ring.give(ring["n2"], BePatient("a reason", ask_others=True))
    ring.run(2)
    ring.link("n1", "n2", cut=True)
    assert ring.run_until(lambda: bool(ring["n1"].heard(Left, "n2") and ring["n2"].heard(Left, "n1")), within_s=20)

    ring.give(ring["n2"], BePatient(""))
    ring.run(2)
    assert len(ring["n1"].heard(Joined, "n2")) == 1

    ring.heal()
    assert ring.run_until(ring.agreed, within_s=5)
    assert ring["n1"].states()["n2"] is State.ALIVE
    assert ring["n1"].core.members.asking_patience() == ""


def test_a_false_death_ends_without_a_join_and_all_back_off_for_a_while() -> None:
    ring = a_ring("subsecond", 5)
    cut_off(ring, "n1", 1.5)
    ring.run(0.3)
    assert len(ring["n2"].heard(Joined, "n1")) == 2
    assert {node.core.profile for node in ring.nodes.values()} == {"patient"}
    ring.run(BACK_OFF_S)
    assert {node.core.profile for node in ring.nodes.values()} == {"subsecond"}


def test_a_slow_link_is_no_death_and_ends_the_fast_profile() -> None:
    ring = a_ring("subsecond")
    for other in ("n2", "n3"):
        ring.link("n1", other, delay_s=0.3)
        ring.link(other, "n1", delay_s=0.3)
    ring.run(10)
    assert ring.wrong_deaths == []
    assert ring["n2"].core.profile == "patient"


def test_slow_link_requests_patience_temporarily() -> None:
    ring = a_ring("subsecond", 8)
    links = [pair for other in ring.nodes.keys() - {"n5"} for pair in (("n5", other), (other, "n5"))]
    for pair in links:
        ring.link(*pair, delay_s=0.3)
    ring.run(3)
    assert all(node.core.members.asking_patience() for node in ring.nodes.values())
    for pair in links:
        ring.link(*pair, delay_s=0.001)
    ring.run(BACK_OFF_S + 5)
    assert not any(node.core.members.asking_patience() for node in ring.nodes.values())


def test_total_silence_means_isolation_at_the_first_death() -> None:
    ring = a_ring("patient", 5)
    cut_off(ring, "n1", 20)
    ring.run(1)
    events = [event for _, event in ring["n1"].log if isinstance(event, Isolated | IsolationEnded)]
    assert events == [Isolated(1, 5), IsolationEnded()]


def test_a_new_member_learns_of_a_suspect() -> None:
    ring = a_ring("patient")
    ring.kill("n3", Power.PROCESS_KILLED)
    ring.run(3)
    ring.boot("n4", "10.0.0.9")
    ring.join("n4", "n1")
    ring.run(0.1)
    assert ring["n4"].states()["n3"] is State.SUSPECT
