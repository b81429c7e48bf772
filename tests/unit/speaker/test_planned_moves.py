"""Planned moves in virtual time: which successor is awaited, for how long, and what ends the wait."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv6Address

from hypothesis import given
from hypothesis import strategies as st

from config.model import IPAddress, NodeName
from speaker.layer2.planned_moves import EARLY_ANNOUNCEMENT_S, MAX_WAIT_S, WAIT_S, Cause, PlannedMoves, Release
from tests.support.builders_speaker import VIP

B, C = NodeName("b"), NodeName("c")
VIP6 = IPv6Address("2001:db8::10")


def test_replies_until_successor_announces() -> None:
    moves = PlannedMoves()
    assert moves.begin({VIP: B}, 1.0) == []
    assert VIP in moves
    assert moves.successors == {VIP: B}
    assert moves.announced(VIP, 1.25) == [Release(VIP, B, Cause.SUCCESSOR_HEARD, 0.25)]
    assert VIP not in moves
    assert moves.wake_at() is None


def test_wait_for_successor_is_bounded() -> None:
    moves = PlannedMoves()
    moves.begin({VIP: B}, 1.0)
    assert moves.wake_at() == 1.0 + WAIT_S
    assert moves.tick(1.0 + WAIT_S - 0.001) == []
    assert moves.tick(1.0 + WAIT_S) == [Release(VIP, B, Cause.SUCCESSOR_SILENT, WAIT_S)]


def test_early_successor_announcement_skips_wait() -> None:
    moves = PlannedMoves()
    assert moves.announced(VIP, 1.0) == []
    assert moves.begin({VIP: B}, 1.0 + EARLY_ANNOUNCEMENT_S) == [Release(VIP, B, Cause.SUCCESSOR_HEARD, 0.0)]


def test_earlier_announcement_by_other_node_is_ignored() -> None:
    moves = PlannedMoves()
    moves.announced(VIP, 1.0, by=C)
    assert moves.begin({VIP: B}, 1.1) == []
    assert moves.announced(VIP, 1.2, by=B) != []


def test_old_announcement_is_ignored() -> None:
    moves = PlannedMoves()
    moves.announced(VIP, 1.0)
    moves.tick(1.0)
    assert moves.begin({VIP: B}, 1.001 + EARLY_ANNOUNCEMENT_S) == []
    moves.tick(1.002 + EARLY_ANNOUNCEMENT_S)
    assert VIP in moves


def test_successor_progress_extends_wait() -> None:
    moves = PlannedMoves()
    many = [IPv4Address(int(VIP) + index) for index in range(3)]
    moves.begin(dict.fromkeys(many, B), 0.0)
    assert moves.announced(many[0], 0.9) != []
    assert moves.tick(1.5) == []
    assert moves.announced(many[1], 1.8) != []
    assert moves.wake_at() == 1.8 + WAIT_S
    (last,) = moves.tick(1.8 + WAIT_S)
    assert (last.address, last.cause) == (many[2], Cause.SUCCESSOR_SILENT)


def test_progress_is_tracked_per_successor() -> None:
    moves = PlannedMoves()
    moves.begin({VIP: B, VIP6: C}, 0.0)
    moves.announced(VIP, 0.9)
    assert [one.address for one in moves.tick(WAIT_S)] == [VIP6]


def test_extended_wait_is_bounded() -> None:
    moves = PlannedMoves()
    many = [IPv4Address(int(VIP) + index) for index in range(40)]
    moves.begin(dict.fromkeys(many, B), 0.0)
    for index in range(20):
        moves.announced(many[index], index / 2)
    assert {one.cause for one in moves.tick(MAX_WAIT_S)} == {Cause.SUCCESSOR_SILENT}
    assert len(moves) == 0


def test_only_new_successor_restarts_wait() -> None:
    moves = PlannedMoves()
    moves.begin({VIP: B}, 0.0)
    moves.begin({VIP: B}, 0.5)
    assert moves.wake_at() == WAIT_S
    moves.begin({VIP: C}, 0.75)
    assert moves.wake_at() == 0.75 + WAIT_S


def test_cancelled_planned_move_releases_nothing() -> None:
    moves = PlannedMoves()
    moves.announced(VIP6, 0.0)
    moves.begin({VIP: B}, 0.0)
    moves.cancel({VIP, VIP6})
    assert moves.wake_at() is None
    assert moves.announced(VIP, 0.2) == []
    assert moves.begin({VIP6: B}, 0.3) == [], "settling forgets what was heard"


addresses: st.SearchStrategy[IPAddress] = st.sampled_from([VIP, VIP6, IPv4Address("192.0.2.11")])
Event = dict[IPAddress, NodeName] | frozenset[IPAddress] | IPAddress
"""Planned moves that begin, those that are cancelled, or an announcement."""
events: st.SearchStrategy[Event] = st.dictionaries(addresses, st.sampled_from([B, C])) | st.frozensets(addresses) | addresses


@given(st.lists(st.tuples(events, st.floats(0, 2))))
def test_every_planned_move_ends_once_within_limit(
    script: list[tuple[Event, float]],
) -> None:
    moves, now = PlannedMoves(), 0.0
    begun: dict[IPAddress, float] = {}

    def check(released: list[Release], at: float) -> None:
        for one in released:
            assert at - begun.pop(one.address) <= MAX_WAIT_S + WAIT_S
        assert set(moves.successors) == set(begun)

    for event, wait in script:
        while (at := moves.wake_at()) is not None and at <= now + wait:
            check(moves.tick(at), at)
        now += wait
        if isinstance(event, dict):
            for address, to in event.items():
                if moves.successors.get(address) != to:
                    begun[address] = now
            check(moves.begin(event, now), now)
        elif isinstance(event, frozenset):
            for address in event:
                begun.pop(address, None)
            moves.cancel(event)
            check([], now)
        else:
            check(moves.announced(event, now), now)


def test_a_successor_that_may_wait_for_its_kube_proxy_gets_the_longest_wait() -> None:
    moves = PlannedMoves()
    moves.begin({VIP: B}, 1.0, patient={VIP})
    assert moves.wake_at() == 1.0 + MAX_WAIT_S
