"""The replicated table of IP announcers for L2Advertisements with `lb.metallb-py.io/election: sticky`.

Each entry has the node that last took an IP and a count of takeovers. Only the node that takes an IP writes its entry. The
higher count wins, and the election hash breaks ties, so the table converges whatever the order of messages. membership.py
broadcasts changes, and sends the whole table with every push/pull so that a new speaker has it before its first decision.

plan.decide() lets the announcer keep an IP as long as it is eligible. A preferred node (preferredNodeSelectors) takes the IP
only after SETTLED_S without interruption, so a flapping node moves nothing.

Entries are never removed: an IP that is reassigned to another Service stays on its node.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from ipaddress import ip_address
from types import MappingProxyType

import msgspec

from config.model import IPAddress, NodeName
from speaker.decide.election import rank_hash
from speaker.gossip.messages import StickyMessage

SETTLED_S = 60.0
"""How long a preferred node must be available before it takes an IP from its announcer."""
TAKEN_MAX = 2**40
"""The highest takeover count that is accepted from another speaker."""
ENTRIES_PER_MESSAGE = 20
"""How many entries with IPv6 addresses and long node names fit into one memberlist packet."""


class StickyTable:
    """The gossiped record of which node announces each IP in sticky election mode.

    `announcers` is replaced, never mutated. Times are seconds on a monotonic clock.
    """

    def __init__(self, me: NodeName) -> None:
        self.me = me
        self._taken: dict[IPAddress, int] = {}  # The takeover count of each IP.
        self._since: dict[IPAddress, float] = {}  # Since when this node is preferred for each IP, oldest first.
        self.announcers: Mapping[IPAddress, NodeName] = MappingProxyType({})

    def take(self, addresses: Iterable[IPAddress]) -> Sequence[bytes]:
        """Record that this node starts announcing these IPs; return the messages to broadcast."""
        new_addresses = [address for address in addresses if self.announcers.get(address) != self.me]
        counts = {address: self._taken.get(address, 0) + 1 for address in new_addresses}
        self._taken |= counts
        if counts:
            self.announcers = MappingProxyType({**self.announcers, **dict.fromkeys(counts, self.me)})
        entries = [(str(address), count) for address, count in counts.items()]
        batches = (entries[start : start + ENTRIES_PER_MESSAGE] for start in range(0, len(entries), ENTRIES_PER_MESSAGE))
        return [msgspec.json.encode(StickyMessage({self.me: dict(batch)})) for batch in batches]

    def table(self) -> bytes:
        """Return the announcing nodes of all sticky IPs, encoded for memberlist's state exchange; empty if there are none."""
        by_node: dict[str, dict[str, int]] = {}
        for address, node in self.announcers.items():
            counts = by_node.setdefault(node, {})
            counts[str(address)] = self._taken[address]
        return msgspec.json.encode(StickyMessage(by_node)) if by_node else b""

    def learn(self, message: StickyMessage) -> bool:
        """Merge another speaker's record of which nodes announce sticky IPs; return whether anything changed."""
        updates: dict[IPAddress, NodeName] = {}
        for address, node, taken in _entries(message):
            announcer = updates.get(address, self.announcers.get(address))
            if announcer is None or self._supersedes(address, node, taken, announcer):
                updates[address] = node
                self._taken[address] = taken
        if updates:
            self.announcers = MappingProxyType({**self.announcers, **updates})
        return bool(updates)

    def _supersedes(self, address: IPAddress, node: NodeName, taken: int, announcer: NodeName) -> bool:
        """Return whether a received record of a sticky IP's node replaces ours: by takeover count, then by election hash."""
        if taken != self._taken[address]:
            return taken > self._taken[address]
        return _rank(node, address) < _rank(announcer, address)

    def prefer(self, address: IPAddress, now: float, *, me: bool) -> None:
        """Record whether the L2Advertisements prefer this node to the one that announces a sticky IP."""
        if me:
            self._since.setdefault(address, now)
        else:
            self._since.pop(address, None)

    def settled(self, now: float) -> Sequence[IPAddress]:
        """Return the sticky IPs that this node should take over now, having been their preferred node for long enough."""
        due = []
        for address, since in self._since.items():
            if now - since < SETTLED_S:
                break
            due.append(address)
        for address in due:
            del self._since[address]
        return due

    def wake_at(self) -> float | None:
        """Return when this node is next due to take over a sticky IP as its preferred node; None if never."""
        first = next(iter(self._since.values()), None)
        return None if first is None else first + SETTLED_S


def _rank(node: NodeName, address: IPAddress) -> tuple[bytes, NodeName]:
    return rank_hash(node, address), node


def _entries(message: StickyMessage) -> Iterable[tuple[IPAddress, NodeName, int]]:
    try:
        return [
            (ip_address(text), NodeName(node), taken)
            for node, entries in message.holders.items()
            for text, taken in entries.items()
            if 1 <= taken <= TAKEN_MAX
        ]
    except ValueError:
        return ()
