"""SpeakerInfo, the memberlist user message with a speaker's MAC addresses and the members that it has lost.

membership.py sends it with every push/pull; MetalLB's speakers ignore it. The MAC addresses show whether a claim to an IP comes
from a speaker (the election settles it) or from a foreign host (it is reported). The message also reveals speakers that were
alive behind a partition and may have announced this node's IPs: one that is already announcing when it appears (a new speaker
is not), or one that had lost this speaker, which may not have noticed a short partition. Malformed messages and those from
non-members are ignored.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Iterable, Mapping, Sequence
from types import MappingProxyType

import msgspec

from config.model import NodeName
from speaker.decide import interfaces
from speaker.decide.peer_table import PeerTable
from speaker.decide.world import Link
from speaker.gossip.messages import SpeakerInfo

MACS_MAX = 64
LOST_MAX = 32
BROADCAST_MAX = 1300
"""The size limit of a message in bytes: a larger one would not fit into a datagram and never be broadcast."""
MACS_MIN = 8


def macs_of(links: Iterable[Link]) -> tuple[bytes, ...]:
    """Return the MAC addresses that this node may announce with, the oldest interfaces first: those of Pods are newer."""
    usable = [link for link in links if interfaces.unusable_reason(link) is None]
    usable.sort(key=lambda link: link.index)
    return tuple(dict.fromkeys(link.mac for link in usable))


def encode(node: NodeName, macs: Iterable[bytes], *, announcing: bool, lost: Iterable[NodeName] = (), number: int = 0) -> bytes:
    """Return a message with the first MACS_MAX MAC addresses and the last LOST_MAX lost members.

    To fit into a datagram it drops MAC addresses first, because they matter less, and then lost members.
    """
    hex_macs = tuple(mac.hex() for mac in macs)[:MACS_MAX]
    lost_names = tuple(lost)[-LOST_MAX:]
    while True:
        encoded = msgspec.json.encode(SpeakerInfo(node, hex_macs, announcing, lost_names, number))
        if len(encoded) <= BROADCAST_MAX or not lost_names:
            return encoded
        if len(hex_macs) > MACS_MIN:
            hex_macs = hex_macs[:-MACS_MIN]
        else:
            lost_names = lost_names[1:]


class SpeakerInfos:
    """The SpeakerInfo of every speaker that has been a member, so that a partitioned one is not taken for a foreign host."""

    def __init__(self, peers: PeerTable) -> None:
        self._peers = peers
        self._infos: dict[NodeName, SpeakerInfo] = {}
        self.present_at_start: Container[NodeName] = ()
        """The members when this speaker began to announce. A late first message from one of them is no sign of a partition."""
        self.healed_partitions = 0
        """How often a member turned out to have been alive behind a partition."""
        self.announcing = False
        """Whether any other speaker has said that it announces."""
        self.macs: Mapping[NodeName, Collection[bytes]] = MappingProxyType({})
        """The MAC addresses that each speaker announces with. Replaced, never mutated."""

    def left(self, node: NodeName) -> None:
        """Reset the message sequence number of a member that has left.

        Its next process may start lower, if the clock was set back.
        """
        if node in self._infos:
            self._infos[node] = msgspec.structs.replace(self._infos[node], number=0)

    def misses_us(self, node: NodeName) -> bool:
        """Return whether a speaker's last message says that it has declared this one dead."""
        info = self._infos.get(node)
        return info is not None and self._peers.me in info.lost

    def forget_deleted_nodes(self) -> None:
        """Drop the messages of the nodes that the PeerTable has forgotten."""
        forgotten = self._peers.forgotten(self._infos.keys())
        for node in forgotten:
            del self._infos[node]
        if forgotten:
            self.macs = MappingProxyType({node: self.macs[node] for node in self._infos})

    def learn(self, info: SpeakerInfo, on_declared_dead: Callable[[], None] = lambda: None) -> bool:
        """Store a member's SpeakerInfo, and call `on_declared_dead` if it shows that the member has declared this one dead.

        Return whether to resend ours, because that member announces and may lack it.
        """
        if info.node not in self._peers.names:
            return False
        try:
            macs = [bytes.fromhex(text) for text in info.macs[:MACS_MAX]]
        except ValueError:
            return False
        before = self._infos.get(info.node)
        returns = info.node in self._peers.out_of_touch()
        appears = before is None or returns
        is_outdated = before is not None and info.number < before.number
        if is_outdated and not appears:
            return False
        self._infos[info.node] = info
        self.announcing |= info.announcing
        if before is None or info.macs != before.macs:
            valid_macs = frozenset(mac for mac in macs if len(mac) == 6)
            self.macs = MappingProxyType({**self.macs, info.node: valid_macs})
        self._peers.back_in_touch(info.node)
        had_lost_us = before is not None and self._peers.me in before.lost
        lost_us = self._peers.me in info.lost and not had_lost_us
        if lost_us and before is not None:  # A member's first message may be about this speaker's predecessor.
            on_declared_dead()
        newcomer = before is None and info.node not in self.present_at_start
        found_us = had_lost_us and self._peers.me not in info.lost  # A node that could only receive announced in vain before.
        if info.announcing and (returns or lost_us or found_us or newcomer):
            self.healed_partitions += 1
        return info.announcing and (appears or lost_us)


class LocalInfo:
    """This speaker's outgoing SpeakerInfo message.

    Its sequence `number` must be higher than any that an earlier process used.
    """

    def __init__(self, me: NodeName, number: int) -> None:
        self._me = me
        self._number = number
        self._published: tuple[object, ...] = ()
        self.encoded = b""

    def repeat(self) -> None:
        """Force another broadcast: after a short partition a member returns without a push/pull."""
        self._published = ()

    def update(self, macs: Collection[bytes], lost: Sequence[NodeName], *, announcing: bool) -> bool:
        """Set this speaker's MAC addresses, lost members and announcing flag.

        Return whether they changed and need a broadcast.
        """
        content = (macs, announcing, lost)
        if content == self._published:
            return False
        self._published = content
        self._number += 1
        self.encoded = encode(self._me, macs, announcing=announcing, lost=lost, number=self._number)
        return True
