"""Handover in virtual time: which successor is awaited, for how long, and what ends the wait."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv6Address

from hypothesis import given
from hypothesis import strategies as st

from config.model import IPAddress, NodeName
from speaker.layer2.handover import EARLY_ANNOUNCEMENT_S, MAX_WAIT_S, WAIT_S, Cause, Handover, Release
from tests.support.builders_speaker import VIP

B, C = NodeName("b"), NodeName("c")
VIP6 = IPv6Address("2001:db8::10")


def test_replies_until_successor_announces() -> None:
    handover = Handover()
    assert handover.begin({VIP: B}, 1.0) == []
    assert VIP in handover
    assert handover.successors == {VIP: B}
    assert handover.announced(VIP, 1.25) == [Release(VIP, B, Cause.SUCCESSOR_HEARD, 0.25)]
    assert VIP not in handover
    assert handover.wake_at() is None


def test_wait_for_successor_is_bounded() -> None:
    handover = Handover()
    handover.begin({VIP: B}, 1.0)
    assert handover.wake_at() == 1.0 + WAIT_S
    assert handover.tick(1.0 + WAIT_S - 0.001) == []
    assert handover.tick(1.0 + WAIT_S) == [Release(VIP, B, Cause.SUCCESSOR_SILENT, WAIT_S)]


def test_early_successor_announcement_skips_wait() -> None:
    handover = Handover()
    assert handover.announced(VIP, 1.0) == []
    assert handover.begin({VIP: B}, 1.0 + EARLY_ANNOUNCEMENT_S) == [Release(VIP, B, Cause.SUCCESSOR_HEARD, 0.0)]


def test_earlier_announcement_by_other_node_is_ignored() -> None:
    handover = Handover()
    handover.announced(VIP, 1.0, by=C)
    assert handover.begin({VIP: B}, 1.1) == []
    assert handover.announced(VIP, 1.2, by=B) != []


def test_old_announcement_is_ignored() -> None:
    handover = Handover()
    handover.announced(VIP, 1.0)
    handover.tick(1.0)
    assert handover.begin({VIP: B}, 1.001 + EARLY_ANNOUNCEMENT_S) == []
    handover.tick(1.002 + EARLY_ANNOUNCEMENT_S)
    assert VIP in handover


def test_successor_progress_extends_wait() -> None:
    handover = Handover()
    many = [IPv4Address(int(VIP) + index) for index in range(3)]
    handover.begin(dict.fromkeys(many, B), 0.0)
    assert handover.announced(many[0], 0.9) != []
    assert handover.tick(1.5) == []
    assert handover.announced(many[1], 1.8) != []
    assert handover.wake_at() == 1.8 + WAIT_S
    (last,) = handover.tick(1.8 + WAIT_S)
    assert (last.address, last.cause) == (many[2], Cause.SUCCESSOR_SILENT)


def test_progress_is_tracked_per_successor() -> None:
    handover = Handover()
    handover.begin({VIP: B, VIP6: C}, 0.0)
    handover.announced(VIP, 0.9)
    assert [one.address for one in handover.tick(WAIT_S)] == [VIP6]


def test_extended_wait_is_bounded() -> None:
    handover = Handover()
    many = [IPv4Address(int(VIP) + index) for index in range(40)]
    handover.begin(dict.fromkeys(many, B), 0.0)
    for index in range(20):
        handover.announced(many[index], index / 2)
    assert {one.cause for one in handover.tick(MAX_WAIT_S)} == {Cause.SUCCESSOR_SILENT}
    assert len(handover) == 0


def test_only_new_successor_restarts_wait() -> None:
    handover = Handover()
    handover.begin({VIP: B}, 0.0)
    handover.begin({VIP: B}, 0.5)
    assert handover.wake_at() == WAIT_S
    handover.begin({VIP: C}, 0.75)
    assert handover.wake_at() == 0.75 + WAIT_S


def test_cancelled_handover_releases_nothing() -> None:
    handover = Handover()
    handover.announced(VIP6, 0.0)
    handover.begin({VIP: B}, 0.0)
    handover.cancel({VIP, VIP6})
    assert handover.wake_at() is None
    assert handover.announced(VIP, 0.2) == []
    assert handover.begin({VIP6: B}, 0.3) == [], "settling forgets what was heard"


addresses: st.SearchStrategy[IPAddress] = st.sampled_from([VIP, VIP6, IPv4Address("192.0.2.11")])
Event = dict[IPAddress, NodeName] | frozenset[IPAddress] | IPAddress
"""Handovers that begin, those that are cancelled, or an announcement."""
events: st.SearchStrategy[Event] = st.dictionaries(addresses, st.sampled_from([B, C])) | st.frozensets(addresses) | addresses


@given(st.lists(st.tuples(events, st.floats(0, 2))))
def test_every_handover_ends_once_within_limit(
    script: list[tuple[Event, float]],
) -> None:
    handover, now = Handover(), 0.0
    begun: dict[IPAddress, float] = {}

    def check(released: list[Release], at: float) -> None:
        for one in released:
            assert at - begun.pop(one.address) <= MAX_WAIT_S + WAIT_S
        assert set(handover.successors) == set(begun)

    for event, wait in script:
        while (at := handover.wake_at()) is not None and at <= now + wait:
            check(handover.tick(at), at)
        now += wait
        if isinstance(event, dict):
            for address, to in event.items():
                if handover.successors.get(address) != to:
                    begun[address] = now
            check(handover.begin(event, now), now)
        elif isinstance(event, frozenset):
            for address in event:
                begun.pop(address, None)
            handover.cancel(event)
            check([], now)
        else:
            check(handover.announced(event, now), now)


def test_a_successor_that_may_wait_for_its_kube_proxy_gets_the_longest_wait() -> None:
    handover = Handover()
    handover.begin({VIP: B}, 1.0, patient={VIP})
    assert handover.wake_at() == 1.0 + MAX_WAIT_S
