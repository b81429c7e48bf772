"""The sticky table, and when a preferred node takes an IP. tests/properties covers arbitrary event orders."""

from __future__ import annotations

from ipaddress import ip_address

from config.model import NodeName
from speaker.decide.election import elect
from speaker.gossip.sticky import ENTRIES_PER_MESSAGE, SETTLED_S, StickyTable
from speaker.gossip_decoder import decode
from tests.support.builders_speaker import VIP, nodes

A, B = NodeName("a"), NodeName("b")


def test_retaking_held_ip_sends_nothing() -> None:
    sticky_table = StickyTable(A)
    assert sticky_table.table() == b""
    (message,) = sticky_table.take([VIP])
    assert sticky_table.take([VIP]) == []
    assert sticky_table.table() == message


def test_latest_claim_wins_and_rank_breaks_ties() -> None:
    a, b = StickyTable(A), StickyTable(B)
    (of_a,), (of_b,) = a.take([VIP]), b.take([VIP])
    a.learn(decode(of_b))
    b.learn(decode(of_a))
    first, second = elect(VIP, nodes("a b"), {})
    assert a.announcers == b.announcers == {VIP: first}
    loser, winner = (a, b) if second == A else (b, a)
    (again,) = loser.take([VIP])
    assert winner.learn(decode(again))
    assert not winner.learn(decode(again))
    assert winner.announcers == {VIP: second}


def test_large_table_is_split_into_packets() -> None:
    addresses = [ip_address(f"2001:db8:ffff:ffff:ffff:ffff:ffff:{index:x}") for index in range(0xF000, 0xF000 + 100)]
    messages = StickyTable(NodeName("n" * 253)).take(addresses)
    assert len(messages) == 100 / ENTRIES_PER_MESSAGE
    assert max(map(len, messages)) < 1300


def test_preferred_node_needs_continuous_preference() -> None:
    sticky_table = StickyTable(A)
    sticky_table.prefer(VIP, 10.0, me=True)
    sticky_table.prefer(VIP, 40.0, me=True)
    assert sticky_table.wake_at() == 10.0 + SETTLED_S
    sticky_table.prefer(VIP, 50.0, me=False)
    assert sticky_table.wake_at() is None
    sticky_table.prefer(VIP, 60.0, me=True)
    assert sticky_table.settled(10.0 + SETTLED_S) == []
    assert sticky_table.settled(60.0 + SETTLED_S) == [VIP]
    assert sticky_table.wake_at() is None
