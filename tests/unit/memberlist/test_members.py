"""The state rules: what a member believes, refuses, refutes and passes on (the table in memberlist/members.py)."""

from ipaddress import ip_address

import pytest

from memberlist.effects import (
    Cause,
    Conflicted,
    Endpoint,
    Joined,
    Left,
    Member,
    Refuted,
    Suspected,
    Updated,
)
from memberlist.messages import Alive, Dead, State, Suspect
from tests.unit.memberlist.table import VSN, Table, X, alive, events

ELSEWHERE = bytes([192, 0, 2, 99])


def x(incarnation: int, state: State, meta: bytes = b"") -> Member:
    return Member("x", ip_address("192.0.2.7"), 7946, meta, state, incarnation)


# alive


def test_new_member_is_reported_and_gossiped() -> None:
    table = Table()
    assert table.hear(alive(1)) == [Joined(x(1, State.ALIVE))]
    assert table.told() == [alive(1)]
    assert [member.name for member in table.members.usable()] == ["me", "x"]


def test_duplicate_alive_is_ignored() -> None:
    table = Table().with_x()
    for incarnation in (5, 4):
        assert table.hear(alive(incarnation, meta=b"new")) == []
    assert table.told() == []
    assert table.state() == (5, State.ALIVE)


def test_new_metadata_under_a_new_incarnation_is_an_update() -> None:
    table = Table().with_x()
    assert table.hear(alive(6, meta=b"new")) == [Updated(x(6, State.ALIVE, b"new"))]
    assert table.hear(alive(7, meta=b"new")) == []
    assert table.state() == (7, State.ALIVE)


def test_higher_incarnation_clears_a_suspicion() -> None:
    table = Table().with_x(State.SUSPECT)
    assert table.hear(alive(5)) == []
    assert table.state() == (5, State.SUSPECT)
    assert table.hear(alive(6, meta=b"m")) == [Refuted(x(6, State.ALIVE, b"m")), Updated(x(6, State.ALIVE, b"m"))]
    assert table.resolver.wake_at() is None


@pytest.mark.parametrize("gone", [State.DEAD, State.LEFT])
def test_rejoin_needs_a_higher_incarnation(gone: State) -> None:
    table = Table().with_x(gone)
    assert table.hear(alive(5)) == []
    assert table.state() == (5, gone)
    assert table.hear(alive(6)) == [Joined(x(6, State.ALIVE))]


@pytest.mark.parametrize(
    "wrong",
    [
        alive(1, versions=b""),
        alive(1, versions=VSN[:3]),
        alive(1, versions=VSN + b"\0"),
        alive(1, versions=bytes([0, 5, 2, 0, 0, 0])),
        alive(1, versions=bytes([1, 0, 2, 0, 0, 0])),
        alive(1, versions=bytes([3, 2, 2, 0, 0, 0])),
        alive(0),
        alive(1, name=""),
        alive(1, address=b""),
        alive(1, address=bytes(5)),
        alive(1, meta=bytes(4097)),
    ],
)
def test_malformed_alive_is_not_applied_or_gossiped(wrong: Alive) -> None:
    table = Table()
    assert table.hear(wrong) == []
    assert table.told() == []
    assert len(table.members) == 1


def test_table_size_is_limited() -> None:
    table = Table(members_max=2)
    table.hear(alive(1))
    assert table.hear(alive(1, name="y")) == []
    assert table.state("y") is None
    assert table.hear(alive(2)) == []
    assert table.state() == (2, State.ALIVE)


@pytest.mark.parametrize("state", [State.ALIVE, State.SUSPECT, State.DEAD])
@pytest.mark.parametrize(
    "claim", [alive(9, address=ELSEWHERE), alive(9, port=1), alive(9, address=bytes(10) + b"\xff\xff" + X)]
)
def test_different_address_or_encoding_is_a_name_conflict(state: State, claim: Alive) -> None:
    table = Table().with_x(state)
    (conflict,) = table.hear(claim)
    assert conflict == Conflicted(x(5, state), Endpoint.of(claim.address, claim.port))
    assert table.state() == (5, state)
    assert table.told() == []


def test_name_is_reclaimable_immediately_after_a_leave() -> None:
    table = Table().with_x(State.LEFT)
    assert table.hear(alive(1, address=ELSEWHERE)) == [Joined(Member("x", ip_address("192.0.2.99"), 7946, b"", State.ALIVE, 1))]


def test_dead_name_is_reclaimable_after_the_reclaim_time() -> None:
    for reclaim_s, now, free in ((0.0, 1e6, False), (10.0, 10.0, False), (10.0, 10.1, True)):
        table = Table(dead_reclaim_s=reclaim_s).with_x(State.DEAD)
        (event,) = table.hear(alive(6, address=ELSEWHERE), now)
        assert isinstance(event, Joined) == free


# alive, about this member


def test_announce_queues_one_alive_message() -> None:
    table = Table(meta=b"m")
    table.members.announce()
    assert table.told() == [alive(1, name="me", address=bytes([192, 0, 2, 1]), meta=b"m")]


def own_alive(incarnation: int, meta: bytes = b"") -> Alive:
    return alive(incarnation, name="me", address=bytes([192, 0, 2, 1]), meta=meta)


@pytest.mark.parametrize("heard", [own_alive(1), own_alive(0), own_alive(0, b"other")])
def test_correct_or_stale_message_about_self_is_ignored(heard: Alive) -> None:
    table = Table()
    assert table.hear(heard) == []
    assert table.told() == []


@pytest.mark.parametrize(
    ("heard", "answer"),
    [(own_alive(1, b"wrong"), own_alive(2)), (own_alive(7), own_alive(8)), (own_alive(7, b"wrong"), own_alive(8))],
)
def test_wrong_message_about_self_is_refuted(heard: Alive, answer: Alive) -> None:
    table = Table()
    assert table.hear(heard) == []
    assert table.told() == [answer]
    assert table.awareness.score == 1


def test_own_name_at_another_address_is_a_conflict() -> None:
    (event,) = Table().hear(alive(9, name="me", address=ELSEWHERE))
    assert isinstance(event, Conflicted)
    assert event.claimed == Endpoint.of(ELSEWHERE, 7946)


# suspect


def test_suspect_is_applied_and_gossiped_with_its_accuser() -> None:
    table = Table().with_x()
    assert table.hear(Suspect(5, "x", "accuser"), 10.0) == [Suspected(x(5, State.SUSPECT), "accuser")]
    assert table.told() == [Suspect(5, "x", "accuser")]
    assert table.resolver.wake_at() == 14.0  # Two living members: nobody can confirm.
    assert [member.name for member in table.members.usable()] == ["me", "x"]


def test_an_accusation_with_a_higher_incarnation_raises_the_known_one() -> None:
    table = Table().with_x()
    table.hear(Suspect(8, "x", "accuser"))
    assert table.state() == (8, State.SUSPECT)
    assert table.hear(alive(8)) == []


def test_old_or_unknown_accusations_are_ignored() -> None:
    table = Table().with_x()
    assert table.hear(Suspect(4, "x", "accuser")) == []
    assert table.hear(Suspect(5, "nobody", "accuser")) == []
    assert table.state() == (5, State.ALIVE)
    assert table.told() == []


@pytest.mark.parametrize("gone", [State.DEAD, State.LEFT])
def test_dead_or_left_member_cannot_be_suspected(gone: State) -> None:
    table = Table().with_x(gone)
    assert table.hear(Suspect(9, "x", "accuser")) == []
    assert table.state() == (5, gone)


def test_confirmations_shorten_the_timer_and_are_gossiped_if_needed() -> None:
    table = Table().with_x()
    for name in ("a", "b", "c"):
        table.hear(alive(1, name=name, address=b"\x0a\0\0" + name.encode()))
    table.told()
    table.hear(Suspect(5, "x", "a"), 100.0)
    assert table.resolver.wake_at() == 124.0
    table.told()
    assert table.hear(Suspect(5, "x", "a"), 101.0) == []
    assert table.told() == []
    table.hear(Suspect(5, "x", "b"), 102.0)
    assert table.told() == [Suspect(5, "x", "b")]
    table.hear(Suspect(5, "x", "c"), 103.0)
    assert table.resolver.wake_at() == 104.0
    table.told()
    table.hear(Suspect(5, "x", "d"), 103.5)
    assert table.told() == []


def test_unrefuted_suspect_is_declared_dead() -> None:
    table = Table().with_x()
    table.hear(Suspect(5, "x", "accuser"), 10.0)
    table.told()
    assert table.resolver.tick(13.9) == []
    assert events(table.resolver.tick(14.0)) == [Left(x(5, State.DEAD), Cause.FAILED, "me")]
    assert table.told() == [Dead(5, "x", "me")]
    assert table.resolver.wake_at() is None


def test_departed_members_do_not_count_for_confirmations() -> None:
    table = Table().with_x()
    for name in ("a", "b"):
        table.hear(alive(1, name=name, address=b"\x0a\0\0" + name.encode()))
    table.hear(Dead(1, "b", "b"))
    table.hear(Suspect(5, "x", "me"), 10.0)
    assert table.resolver.wake_at() == 14.0


def test_an_accusation_of_this_member_is_refuted() -> None:
    for accused, answer in ((1, 2), (100, 101)):
        table = Table()
        assert table.hear(Suspect(accused, "me", "accuser")) == []
        assert table.told() == [own_alive(answer)]
        assert table.awareness.score == 1
    assert Table().hear(Suspect(0, "me", "accuser")) == []


@pytest.mark.parametrize("accused", [2**32 - 2, 2**32 - 1])
def test_own_incarnation_does_not_overflow(accused: int) -> None:
    table = Table()
    table.hear(Suspect(accused, "me", "accuser"))
    assert table.told() == [own_alive(2**32 - 1)]
    table.members.set_meta(table.members.own.meta)
    assert table.told() == [own_alive(2**32 - 1)]


def test_this_member_accuses_under_its_own_name() -> None:
    table = Table().with_x()
    record = table.members.get("x")
    assert record is not None
    assert events(table.members.accuse(record, 1.0)) == [Suspected(x(5, State.SUSPECT), "me")]
    assert table.told() == [Suspect(5, "x", "me")]


# dead


@pytest.mark.parametrize("state", [State.ALIVE, State.SUSPECT])
@pytest.mark.parametrize("incarnation", [5, 6])
def test_dead_message_applies_immediately(state: State, incarnation: int) -> None:
    table = Table().with_x(state)
    assert table.hear(Dead(incarnation, "x", "accuser")) == [Left(x(incarnation, State.DEAD), Cause.FAILED, "accuser")]
    assert table.told() == [Dead(incarnation, "x", "accuser")]
    assert [member.name for member in table.members.usable()] == ["me"]


def test_dead_message_from_its_subject_is_a_leave() -> None:
    table = Table().with_x()
    assert table.hear(Dead(5, "x", "x")) == [Left(x(5, State.LEFT), Cause.LEFT, "x")]


def test_stale_unknown_and_duplicate_dead_messages_are_ignored() -> None:
    table = Table().with_x()
    assert table.hear(Dead(4, "x", "accuser")) == []
    assert table.hear(Dead(5, "nobody", "accuser")) == []
    table.hear(Dead(5, "x", "accuser"))
    table.told()
    assert table.hear(Dead(6, "x", "x")) == []
    assert table.state() == (5, State.DEAD)
    assert table.told() == []


def test_a_death_of_this_member_is_refuted() -> None:
    table = Table()
    assert table.hear(Dead(3, "me", "accuser")) == []
    assert table.told() == [own_alive(4)]


# leaving, metadata, forgetting


def test_leave_gossips_a_dead_message_about_self() -> None:
    table = Table().with_x()
    assert not table.members.leave_is_spread()
    table.members.leave(3.0)
    table.members.leave(4.0)
    table.members.check_invariants()
    assert not table.members.leave_is_spread()
    assert table.told() == [Dead(1, "me", "me")]
    assert table.members.leave_is_spread()
    assert table.members.leaving
    assert [member.name for member in table.members.usable()] == ["x"]


@pytest.mark.parametrize("heard", [own_alive(9), Suspect(9, "me", "a"), Dead(9, "me", "a")])
def test_leaving_member_does_not_refute(heard: Alive | Suspect | Dead) -> None:
    table = Table()
    table.members.leave(0.0)
    table.told()
    assert table.hear(heard) == []
    assert table.told() == []


def test_metadata_update_increments_the_incarnation() -> None:
    table = Table()
    table.members.set_meta(b"synced")
    assert table.told() == [own_alive(2, b"synced")]


def test_dead_members_are_reaped_but_never_self() -> None:
    table = Table().with_x(State.DEAD)
    table.members.leave(0.0)
    generation = table.members.generation
    table.members.forget_the_dead(30.0)
    assert (table.state(), table.members.generation) == ((5, State.DEAD), generation)
    table.members.forget_the_dead(30.1)
    assert table.state() is None
    assert table.members.generation > generation
    assert table.state("me") is not None
    assert table.hear(alive(1)) == [Joined(x(1, State.ALIVE))]


def test_alone_when_all_peers_are_gone() -> None:
    table = Table()
    assert table.members.alone()
    table.with_x(State.SUSPECT)
    assert not table.members.alone()
    table.hear(Dead(5, "x", "a"))
    assert table.members.alone()


def test_endpoint_format_and_ipv4_mapped_addresses() -> None:
    assert str(Endpoint.of(bytes(10) + b"\xff\xff" + X, 7946)) == "192.0.2.7:7946"
    assert str(Endpoint.of("2001:db8::1", 7946)) == "[2001:db8::1]:7946"


def test_knows_matches_address_and_port() -> None:
    table = Table().with_x()
    assert table.members.at(Endpoint.of(X, 7946))
    assert not table.members.at(Endpoint.of(X, 7947))
