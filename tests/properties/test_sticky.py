"""The sticky election (speaker.gossip.sticky and speaker.decide.plan) under node failures and network partitions."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from ipaddress import ip_address
from itertools import permutations

from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from config.model import Election, IPAddress, NodeName
from speaker.decide.plan import decide
from speaker.decide.world import Cluster
from speaker.gossip.sticky import StickyTable
from speaker.gossip_decoder import decode
from tests.support.builders_speaker import a_config, a_service, a_world, an_advertisement

UNTIMED = settings(deadline=None, max_examples=40)  # No deadline: the host may be busy.
NAMES = "abcd"
ADDRESSES = [ip_address(f"192.0.2.{last}") for last in range(1, 6)]
SERVICES = {address: a_service(f"s{int(address) % 256}", str(address)) for address in ADDRESSES}
WORLD = a_world(" ".join(NAMES), *SERVICES.values(), config=a_config(an_advertisement(election=Election.STICKY)))


@cache
def seen_by(members: frozenset[NodeName]) -> Cluster:
    """The Cluster that connected members share. Cached per set of members, because much is derived from it."""
    return replace(WORLD.cluster, members=members, all_ours=True)


Parts = Sequence[int]
"""The partition that each node is in; 0 means that it is dead."""


class StickyCluster:
    """Speakers that broadcast their sticky table entries within their partition."""

    def __init__(self) -> None:
        self.sticky_table = {NodeName(name): StickyTable(NodeName(name)) for name in NAMES}
        self.parts: dict[NodeName, int] = dict.fromkeys(self.sticky_table, 1)
        self.settle()

    def become(self, parts: Parts) -> None:
        """Let nodes die, return without state, or be partitioned."""
        for node, part in zip(self.sticky_table, parts, strict=True):
            if not self.parts[node] and part:
                self.sticky_table[node] = StickyTable(node)
            self.parts[node] = part
        self.settle()

    def peers(self, node: NodeName) -> list[NodeName]:
        return [other for other, part in self.parts.items() if part and part == self.parts[node]]

    def winner(self, node: NodeName, address: IPAddress) -> NodeName:
        world = replace(
            WORLD, me=node, cluster=seen_by(frozenset(self.peers(node))), announcers=self.sticky_table[node].announcers
        )
        winner = decide(SERVICES[address], world).winner
        assert winner is not None
        return winner

    def settle(self) -> None:
        """Exchange tables, decide and broadcast until nothing changes. Termination is part of the property."""
        for _ in range(4):
            news = False
            for node in filter(self.parts.get, self.sticky_table):
                for other in self.peers(node):
                    if table := self.sticky_table[other].table():
                        news |= self.sticky_table[node].learn(decode(table))
            for node in filter(self.parts.get, self.sticky_table):
                won = [address for address in ADDRESSES if self.winner(node, address) == node]
                for message in self.sticky_table[node].take(won):
                    news = True
                    for other in self.peers(node):
                        self.sticky_table[other].learn(decode(message))
            if not news:
                return
        raise AssertionError("the speakers do not come to rest")

    def owners(self) -> dict[IPAddress, set[NodeName]]:
        """The nodes that announce each IP."""
        alive = [node for node, part in self.parts.items() if part]
        return {address: {node for node in alive if self.winner(node, address) == node} for address in ADDRESSES}


PARTS = st.lists(st.integers(0, 2), min_size=len(NAMES), max_size=len(NAMES)).filter(any)


@settings(UNTIMED)
@given(st.lists(PARTS, max_size=6))
def test_healed_partition_leaves_one_of_the_previous_owners(events: list[Parts]) -> None:
    speakers = StickyCluster()
    for parts in events:
        speakers.become(parts)
        for part in {part for part in parts if part}:
            members = {node for node, its in speakers.parts.items() if its == part}
            assert all(len(owners & members) == 1 for owners in speakers.owners().values())
    before = speakers.owners()
    speakers.become([1 if part else 0 for part in speakers.parts.values()])
    for address, owners in speakers.owners().items():
        assert len(owners) == 1
        assert owners <= before[address]


@settings(UNTIMED)
@given(st.lists(st.lists(st.booleans(), min_size=4, max_size=4).filter(any), max_size=8))
def test_ip_moves_only_when_its_owner_is_lost(events: list[list[bool]]) -> None:
    speakers = StickyCluster()
    for alive in events:
        before = speakers.owners()
        speakers.become([int(one) for one in alive])
        for address, owners in speakers.owners().items():
            assert owners == before[address] or not speakers.parts[min(before[address])]


@settings(UNTIMED)
@given(st.lists(st.tuples(st.sampled_from(NAMES), st.sets(st.sampled_from(ADDRESSES), min_size=1)), min_size=1, max_size=4))
def test_tables_converge_in_any_message_order(taken: list[tuple[str, set[IPAddress]]]) -> None:
    speakers = {name: StickyTable(NodeName(name)) for name in NAMES}
    said = [message for name, addresses in taken for message in speakers[name].take(sorted(addresses, key=int))]
    tables = []
    for order in permutations(said[:4]):
        listener = StickyTable(NodeName("listener"))
        for message in (*order, *said[4:], *order):
            listener.learn(decode(message))
        tables.append(listener.announcers)
    assert all(table == tables[0] for table in tables)
