"""The member table at its edges: exact limits, exact times, and who is told at once."""

from collections.abc import Callable
from ipaddress import ip_network
from typing import Any

import pytest

from memberlist import profiles
from memberlist.awareness import Awareness
from memberlist.broadcast import BroadcastQueue
from memberlist.config import Config, lan
from memberlist.effects import Conflicted, Endpoint, Joined, Left, Notify, Suspected, Updated
from memberlist.members import META_ACCEPTED_MAX, Members, Record, Urgent, Vetoes
from memberlist.messages import Alive, Dead, State, Suspect
from memberlist.suspicion import SLOW_LIMIT_S, Suspicion

VSN = bytes([1, 5, 2, 0, 0, 0])
GAP_S = 0.05  # between two refutations to everybody, and two to one accuser


def alive(name: str = "x", incarnation: int = 1, **fields: Any) -> Alive:
    defaults: dict[str, Any] = {"address": b"\xc0\0\2\7", "port": 7946, "meta": b"", "versions": VSN}
    return Alive(incarnation, name, **(defaults | fields))


def table(config: Config | None = None, *, others: int = 0, **settings: Any) -> Members:
    """A table under `subsecond`, which sends directly, with x and as many others as asked for; what it told is forgotten."""
    config = config or profiles.configured("subsecond", "me", "192.0.2.1", **settings)
    made = Members(config, 7946, BroadcastQueue(bytes_max=1000), Awareness(8))
    made.alive(alive(), 0.0)
    for number in range(others):
        made.alive(alive(f"o{number}", address=bytes([10, 1, number // 256, number % 256])), 0.0)
    made.take_urgent()
    made._queue.take(part_overhead=0, limit=10**6, transmits_max=1, count_max=10**6)
    return made


def plain(**settings: Any) -> Members:
    return table(lan("me", "192.0.2.1", **settings))


def record(members: Members, name: str = "x") -> Record:
    found = members.get(name)
    assert found is not None
    return found


def statements(members: Members) -> list[object]:
    return [urgent.statement for urgent in members.take_urgent()]


# Who is told at once.


@pytest.mark.parametrize(("others", "at_once"), [(0, True), (97, True), (98, True), (99, False)])
def test_direct_sends_stop_above_100_members(others: int, at_once: bool) -> None:  # noqa: FBT001  (a case)
    members = table(others=others)
    assert len(members) == others + 2
    accusation, verdict = Suspect(1, "x", "me"), Dead(1, "x", "me")
    members.accuse(record(members), 1.0)
    assert statements(members) == ([accusation] if at_once else [])
    members.declare(record(members), 2.0)
    assert statements(members) == ([verdict] if at_once else [])


@pytest.mark.parametrize(("others", "told"), [(98, [None]), (99, [Endpoint.of("10.1.0.0", 7946)])])
def test_refutation_is_sent_only_to_the_accuser_above_100_members(others: int, told: list[Endpoint | None]) -> None:
    members = table(others=others)
    members.suspect(Suspect(1, "me", "o0"), 1.0)
    assert [urgent.to for urgent in members.take_urgent()] == told


def test_no_urgent_messages_without_direct_sends() -> None:
    members = plain()
    members.suspect(Suspect(1, "me", "x"), 1.0)
    members.suspect(Suspect(1, "me", "x"), 2.0)
    members.accuse(record(members), 3.0)
    members.declare(record(members), 4.0)
    assert members.take_urgent() == []


def test_an_accusation_is_sent_at_once_only_when_it_is_new() -> None:
    members = table(others=3)
    members.suspect(Suspect(1, "x", "o0"), 1.0)
    members.take_urgent()
    members.accuse(record(members), 1.1)  # It confirms, which is told at once as this member's own finding.
    assert statements(members) == [Suspect(1, "x", "me")]
    members.accuse(record(members), 1.2)
    assert statements(members) == []


def test_second_hand_messages_are_only_gossiped() -> None:
    members = table(others=3)
    members.suspect(Suspect(1, "x", "o0"), 1.0)
    members.suspect(Suspect(1, "x", "o1"), 1.1)
    assert statements(members) == []
    assert len(members._queue) == 1


def test_dead_member_is_not_accused() -> None:
    members = table()
    members.dead(Dead(1, "x", "a"), 1.0)
    assert members.accuse(record(members), 2.0) == []
    assert statements(members) == []


# Refutations, one after the other.


@pytest.mark.parametrize(("after_s", "direct"), [(GAP_S / 2, False), (GAP_S, True), (GAP_S * 2, True), (1.0, True)])
def test_urgent_refutations_are_rate_limited(after_s: float, direct: bool) -> None:  # noqa: FBT001  (a case)
    members = table(others=2)
    members.suspect(Suspect(1, "me", "x"), 8.0)
    assert len(members.take_urgent()) == 1
    members.suspect(Suspect(2, "me", "x"), 8.0 + after_s)
    assert members.own.incarnation == 3
    assert bool(members.take_urgent()) is direct
    assert len(members._queue) == 1


@pytest.mark.parametrize(("after_s", "again"), [(GAP_S / 2, False), (GAP_S, True), (1.0, True)])
@pytest.mark.parametrize("kind", [Suspect, Dead])
def test_repeated_refutations_are_rate_limited(
    kind: type[Suspect | Dead],
    after_s: float,
    again: bool,  # noqa: FBT001  (a case)
) -> None:
    members = table(others=2)
    hear: Any = members.suspect if kind is Suspect else members.dead
    hear(kind(1, "me", "x"), 4.0)
    members.take_urgent()
    repeated = Urgent(members.own_alive(), record(members).endpoint)
    assert hear(kind(1, "me", "x"), 8.0) == []
    assert members.take_urgent() == [repeated]
    hear(kind(1, "me", "x"), 8.0 + after_s)
    assert members.take_urgent() == ([repeated] if again else [])
    hear(kind(1, "me", "o1"), 8.0 + after_s)
    assert [urgent.to for urgent in members.take_urgent()] == [record(members, "o1").endpoint]
    assert members.own.incarnation == 2


def test_accuser_rate_limit_entries_expire() -> None:
    members = table(others=60)
    members.suspect(Suspect(1, "me", "x"), 1.0)
    for number in range(60):
        members.suspect(Suspect(1, "me", f"o{number}"), 2.0 + number)
    assert len(members._resent_at) == 1
    for number in range(5):
        members.suspect(Suspect(1, "me", f"o{number}"), 100.0 + number / 1000)
    assert len(members._resent_at) == 5


@pytest.mark.parametrize("accuser", ["nobody", "me"])
def test_no_direct_refutation_to_self_or_unknown_accuser(accuser: str) -> None:
    members = table()
    members.suspect(Suspect(1, "me", "x"), 1.0)
    members.take_urgent()
    members.suspect(Suspect(1, "me", accuser), 2.0)
    assert members.take_urgent() == []


def test_stale_accusation_of_another_member_is_ignored() -> None:
    members = table()
    members.alive(alive(incarnation=5), 1.0)
    members.take_urgent()
    assert members.suspect(Suspect(4, "x", "o0"), 2.0) == []
    assert members.dead(Dead(4, "x", "o0"), 2.0) == []
    assert members.take_urgent() == []


@pytest.mark.parametrize("incarnation", [0, 1, 2])
def test_leaving_member_does_not_refute(incarnation: int) -> None:
    members = table()
    members.own.incarnation = 1
    members.leave(1.0)
    members.take_urgent()
    assert members.suspect(Suspect(incarnation, "me", "x"), 2.0) == []
    assert members.dead(Dead(incarnation, "me", "x"), 2.0) == []
    assert members.take_urgent() == []
    assert members.own.state is State.LEFT
    members.check_invariants()


def test_leave_is_idempotent() -> None:
    members = table()
    members.leave(1.0)
    queued, since, changes = members._leave_id, members.own.since, members.changes
    members.leave(5.0)
    assert (members._leave_id, members.own.since, members.changes) == (queued, since, changes) == (queued, 1.0, changes)


@pytest.mark.parametrize("accused", [1, 7])
def test_refutation_raises_incarnation_and_health_score(accused: int) -> None:
    members = table()
    members.own.incarnation = 3
    members.suspect(Suspect(max(3, accused), "me", "x"), 1.0)
    assert members.own.incarnation == max(3, accused) + 1
    assert members._awareness.score == 1


# Limits.


@pytest.mark.parametrize(("length", "taken"), [(META_ACCEPTED_MAX, True), (META_ACCEPTED_MAX + 1, False)])
def test_metadata_up_to_4096_bytes_is_accepted(length: int, taken: bool) -> None:  # noqa: FBT001  (a case)
    assert META_ACCEPTED_MAX == 4096
    members = table()
    assert bool(members.alive(alive("new", meta=bytes(length), address=b"\x0a\0\0\1"), 1.0)) is taken


@pytest.mark.parametrize(
    ("versions", "taken"),
    [
        (bytes([1, 1, 1, 0, 0, 0]), True),
        (bytes([0, 5, 2, 0, 0, 0]), False),
        (bytes([2, 1, 1, 0, 0, 0]), False),
        (bytes(5), False),
        (bytes([1, 5, 2, 0, 0, 0, 0]), False),
    ],
)
def test_protocol_range_must_be_positive_and_ordered(versions: bytes, taken: bool) -> None:  # noqa: FBT001
    assert bool(table().alive(alive("new", versions=versions, address=b"\x0a\0\0\1"), 1.0)) is taken


@pytest.mark.parametrize(
    ("fields", "taken"),
    [
        ({"address": b"\x0a\0\0\1"}, True),
        ({"address": bytes(15) + b"\1"}, True),
        ({"address": b"\x0a\0\0"}, False),
        ({"address": bytes(5)}, False),
        ({"address": b""}, False),
    ],
)
def test_addresses_have_four_or_sixteen_bytes(fields: dict[str, Any], taken: bool) -> None:  # noqa: FBT001  (a case)
    assert bool(table().alive(alive("new", **fields), 1.0)) is taken


def test_zero_incarnation_and_empty_name_are_rejected() -> None:
    members = table()
    assert members.alive(alive("new", 0), 1.0) == []
    assert members.alive(alive("", 1), 1.0) == []
    assert members.refused["malformed"] == 2


def test_full_table_rejects_new_members_but_applies_updates() -> None:
    members = table(members_max=2)
    assert members.alive(alive("new", address=b"\x0a\0\0\1"), 1.0) == []
    assert members.refused["too many members"] == 1
    assert [
        type(effect.event) for effect in members.alive(alive(incarnation=2, meta=b"m"), 1.0) if isinstance(effect, Notify)
    ] == [Updated]


def test_a_veto_does_not_concern_this_member_itself() -> None:
    config = lan("me", "192.0.2.1")
    members = Members(config, 7946, BroadcastQueue(bytes_max=1000), Awareness(8), Vetoes(alive=lambda _: "nobody"))
    assert members.alive(alive(), 1.0) == []
    assert members.refused["veto"] == 1
    members.alive(alive("me", 5, address=b"\xc0\0\2\1", meta=b"wrong"), 1.0)
    assert members.own.incarnation == 6


@pytest.mark.parametrize(
    ("reclaim_s", "at", "free"),
    [(0.0, 1000.0, False), (0.5, 100.5, False), (0.5, 100.6, True), (10.0, 110.0, False), (10.0, 110.1, True)],
)
def test_reclaim_time_boundary_is_exclusive(reclaim_s: float, at: float, free: bool) -> None:  # noqa: FBT001
    members = table(dead_reclaim_s=reclaim_s)
    members.dead(Dead(1, "x", "a"), 100.0)
    (effect,) = members.alive(alive(address=b"\x0a\0\0\x63"), at)
    assert isinstance(effect, Notify)
    assert isinstance(effect.event, Joined if free else Conflicted)


@pytest.mark.parametrize(("at", "forgotten"), [(10.0, False), (30.0, False), (30.1, True)])
def test_reap_time_boundary_is_exclusive(at: float, forgotten: bool) -> None:  # noqa: FBT001  (a case)
    members = table()
    members.dead(Dead(1, "x", "a"), 0.0)
    changes, generation = members.changes, members.generation
    members.forget_the_dead(at)
    assert (members.get("x") is None) is forgotten
    assert members.generation - generation == members.changes - changes == int(forgotten)


# States and times.


def test_since_is_the_time_of_the_last_state_change() -> None:
    members = table()
    assert record(members).since == 0.0
    members.alive(alive(incarnation=2), 1.0)
    assert record(members).since == 0.0
    members.suspect(Suspect(2, "x", "a"), 2.0)
    assert record(members).since == 2.0
    members.alive(alive(incarnation=3), 3.0)
    assert record(members).since == 3.0
    members.dead(Dead(3, "x", "a"), 4.0)
    assert record(members).since == 4.0
    members.alive(alive(incarnation=4), 5.0)
    assert (record(members).since, record(members).state) == (5.0, State.ALIVE)


def test_change_counter_counts_only_visible_changes() -> None:
    members = table()

    def counted(happens: Callable[[], object]) -> int:
        before = members.changes
        happens()
        return members.changes - before

    assert counted(lambda: members.alive(alive(incarnation=2), 1.0)) == 0
    assert counted(lambda: members.alive(alive(incarnation=3, meta=b"new"), 1.0)) == 1
    assert counted(lambda: members.suspect(Suspect(3, "x", "a"), 1.0)) == 1
    assert counted(lambda: members.suspect(Suspect(3, "x", "b"), 1.0)) == 0
    assert counted(lambda: members.dead(Dead(3, "x", "a"), 1.0)) == 1
    assert counted(lambda: members.alive(alive(incarnation=4, meta=b"new"), 1.0)) == 1
    assert counted(lambda: members.alive(alive("y", address=b"\x0a\0\0\1"), 1.0)) == 1
    assert counted(lambda: members.set_meta(b"mine")) == 1
    assert counted(lambda: members.leave(1.0)) == 1


def test_moved_member_is_indexed_at_its_new_endpoint() -> None:
    members = table()
    members.dead(Dead(1, "x", "x"), 1.0)
    members.alive(alive(address=b"\x0a\0\0\x63", port=99), 2.0)
    assert record(members).endpoint == Endpoint.of("10.0.0.99", 99)
    assert members.at(Endpoint.of("10.0.0.99", 99))
    assert not members.at(Endpoint.of("192.0.2.7", 7946))


def test_own_accusation_is_first_hand() -> None:
    members = table(others=3)
    members.suspect(Suspect(1, "x", "o0"), 1.0)
    suspicion = record(members).suspicion
    assert suspicion is not None
    assert not suspicion.first_hand
    members.suspect(Suspect(1, "x", "o1"), 1.0)
    assert not suspicion.first_hand
    members.accuse(record(members), 1.1)
    assert suspicion.first_hand


@pytest.mark.parametrize(("others", "quorum"), [(0, 1), (1, 2), (3, 2)])
def test_quorum_is_one_with_two_members(others: int, quorum: int) -> None:
    members = table(others=others)
    members.accuse(record(members), 1.0)
    suspicion = record(members).suspicion
    assert suspicion is not None
    assert suspicion.agreed is (quorum == 1)


def test_suspect_and_dead_events_name_the_accuser() -> None:
    members = table()
    (suspected,) = members.suspect(Suspect(1, "x", "a"), 1.0)
    assert isinstance(suspected, Notify)
    assert isinstance(suspected.event, Suspected)
    assert suspected.event.by == "a"
    (left,) = members.declare(record(members), 2.0)
    assert isinstance(left, Notify)
    assert isinstance(left.event, Left)
    assert left.event.by == "me"


@pytest.mark.parametrize("accuser", ["a", "w", "y", "z"])
def test_dead_message_from_another_member_is_no_leave(accuser: str) -> None:
    members = table()
    members.dead(Dead(1, "x", accuser), 1.0)
    assert record(members).state is State.DEAD


def test_urgent_message_is_immutable() -> None:
    urgent = Urgent(Suspect(1, "x", "me"))
    with pytest.raises(AttributeError):
        urgent.to = None  # type: ignore[misc]  # that is the point
    with pytest.raises(AttributeError):
        Vetoes().alive = lambda _: None  # type: ignore[misc]  # that is the point


# A suspect's clock.


def clock(**settings: Any) -> Suspicion:
    return Suspicion("a", **({"needed": 2, "minimum_s": 1.0, "maximum_s": 6.0, "now": 10.0} | settings))


def test_timeout_shrinks_from_maximum_to_minimum() -> None:
    suspicion = clock()
    assert (suspicion.since, suspicion.deadline, suspicion.confirmations) == (10.0, 16.0, 0)
    assert suspicion.confirm("b", 11.0)
    assert suspicion.confirmations == 1
    assert 11.0 < suspicion.deadline < 16.0
    assert suspicion.confirm("c", 12.0)
    assert suspicion.deadline == 11.0
    assert not suspicion.confirm("d", 12.0)
    assert suspicion.confirmations == 2


def test_refutation_window_starts_at_the_last_confirmation() -> None:
    suspicion = clock(window_s=0.15)
    suspicion.confirm("b", 11.0)
    assert suspicion.deadline > 12.0
    suspicion.confirm("c", 12.0)
    assert suspicion.deadline == 12.15


@pytest.mark.parametrize(
    ("quorum", "accusers", "agreed"),
    [(1, "", True), (2, "", False), (2, "a", False), (2, "b", True), (3, "b", False), (3, "bc", True)],
)
def test_quorum_counts_distinct_accusers_including_the_first(quorum: int, accusers: str, agreed: bool) -> None:  # noqa: FBT001
    suspicion = clock(quorum=quorum)
    for accuser in accusers:
        suspicion.confirm(accuser, 10.0)
    assert suspicion.agreed is agreed


def test_quorum_counts_accusers_beyond_the_needed_confirmations() -> None:
    suspicion = clock(needed=0)
    assert not suspicion.confirm("b", 10.0)
    assert suspicion.agreed


def test_accuser_sets_are_bounded() -> None:
    suspicion = clock()
    for number in range(1000):
        suspicion.confirm(f"made up {number}", 10.0)
    assert len(suspicion._quorum_accusers) == 2
    assert len(suspicion._timer_accusers) == 3


def test_hold_only_extends_the_deadline_up_to_the_slow_limit() -> None:
    suspicion = clock(needed=0)
    assert suspicion.deadline == 11.0
    suspicion.process_gone = True
    suspicion.heard(10.9, 0.5)
    assert not suspicion.process_gone
    assert suspicion.deadline == 11.4
    suspicion.hold(11.0)
    assert suspicion.deadline == 11.4
    suspicion.hold(1000.0)
    assert suspicion.deadline == 10.0 + SLOW_LIMIT_S == 15.0


def test_a_record_knows_the_profile_in_its_mark() -> None:
    members = table()
    members.alive(alive(incarnation=2, meta=b"mlpy1 fast;own"), 1.0)
    assert record(members).profile() == "fast"
    assert record(members).seen().meta == b"own"


@pytest.mark.parametrize("accuser", ["a", "z"])
def test_foreign_accusation_is_not_first_hand(accuser: str) -> None:
    members = table(others=3)
    members.suspect(Suspect(1, "x", accuser), 1.0)
    suspicion = record(members).suspicion
    assert suspicion is not None
    assert not suspicion.first_hand
    assert not clock().first_hand


@pytest.mark.parametrize("meta", [b"a", b"z"])
def test_any_other_metadata_is_an_update(meta: bytes) -> None:
    members = table()
    members.alive(alive(incarnation=2, meta=b"m"), 1.0)
    changes = members.changes
    (effect,) = members.alive(alive(incarnation=3, meta=meta), 1.0)
    assert isinstance(effect, Notify)
    assert isinstance(effect.event, Updated)
    assert members.changes == changes + 1


def test_refutation_is_urgent_exactly_at_the_rate_limit() -> None:
    members = table(others=2)
    for number, at in enumerate((0.0, GAP_S), start=1):
        members.suspect(Suspect(number, "me", "x"), at)
        assert len(members.take_urgent()) == 1


def test_two_accusers_agree_in_a_larger_ring() -> None:
    members = table(others=3)
    members.suspect(Suspect(1, "x", "o0"), 1.0)
    suspicion = record(members).suspicion
    assert suspicion is not None
    assert not suspicion.agreed
    members.suspect(Suspect(1, "x", "o1"), 1.0)
    assert suspicion.agreed


def test_a_large_table_is_full_at_its_limit() -> None:
    members = table(others=998, members_max=1000)
    assert len(members) == 1000
    assert members.alive(alive("new", address=b"\x0a\0\0\1"), 1.0) == []


@pytest.mark.parametrize("state", [State.ALIVE, State.DEAD])
def test_only_suspects_are_declared(state: State) -> None:
    members = table()
    if state is State.DEAD:
        members.dead(Dead(1, "x", "a"), 1.0)
    with pytest.raises(AssertionError):
        members.declare(record(members), 2.0)


def test_invariant_check_detects_corruption() -> None:
    members = table()
    members.check_invariants()
    for attribute, wrong in (
        ("incarnation", 0),
        ("incarnation", -1),
        ("state", State.SUSPECT),
        ("versions", bytes(5)),
        ("versions", bytes(7)),
    ):
        right = getattr(record(members), attribute)
        setattr(record(members), attribute, wrong)
        with pytest.raises(AssertionError):
            members.check_invariants()
        setattr(record(members), attribute, right)
    members.own.state = State.DEAD
    with pytest.raises(AssertionError):
        members.check_invariants()


def test_suspicion_wants_confirmations_until_enough() -> None:
    suspicion = clock()
    for accuser, wanted in (("b", True), ("c", False)):
        assert suspicion.wants_confirmation
        suspicion.confirm(accuser, 10.0)
        assert suspicion.wants_confirmation is wanted
    assert not clock(needed=0).wants_confirmation


@pytest.mark.parametrize("meta", [b"a", b"z"])
def test_wrong_own_metadata_is_refuted(meta: bytes) -> None:
    members = plain(meta=b"m")
    members.alive(alive("me", 1, address=b"\xc0\0\2\1", meta=meta), 1.0)
    assert members.own.incarnation == 2


def test_reap_delay_counts_from_the_time_of_death() -> None:
    members = table()
    members.dead(Dead(1, "x", "a"), 100.0)
    members.forget_the_dead(129.0)
    assert members.get("x") is not None


def test_only_a_new_member_increments_the_generation() -> None:
    members = table()
    generation = members.generation
    members.alive(alive("new", address=b"\x0a\0\0\1"), 1.0)
    assert members.generation == generation + 1
    members.alive(alive("new", 2, address=b"\x0a\0\0\1"), 1.0)
    assert members.generation == generation + 1


def test_members_outside_allowed_networks_are_rejected() -> None:
    members = plain(allowed_networks=(ip_network("192.0.2.0/24"), ip_network("10.0.0.0/30")))
    assert members.alive(alive("in", address=b"\x0a\0\0\1"), 1.0)
    assert members.alive(alive("out", address=b"\x0a\0\0\x09"), 1.0) == []
    assert members.refused["network"] == 1


def test_accuser_rate_limit_depends_only_on_elapsed_time() -> None:
    members = table(others=3)
    members.suspect(Suspect(1, "me", "x"), 0.5)
    members.take_urgent()
    for at, accuser in ((1.0, "x"), (5.0, "x"), (10.0, "o0")):
        members.suspect(Suspect(1, "me", accuser), at)
        assert len(members.take_urgent()) == 1
    assert list(members._resent_at) == ["o0"]


@pytest.mark.parametrize("name", ["a", "z"])
def test_leaving_member_still_applies_alive_messages(name: str) -> None:
    members = table()
    members.leave(1.0)
    assert members.alive(alive(name, address=b"\x0a\0\0\1"), 2.0)
