"""The queue of messages to gossip (SWIM §4.1; TransmitLimitedQueue in hashicorp/memberlist).

Each message is transmitted a limited number of times. A newer message about the same member replaces it.
"""

from __future__ import annotations

import math
from bisect import bisect_left, insort
from typing import NamedTuple


def transmit_limit(mult: int, n: int) -> int:
    """Return how often to transmit a message in a cluster of n members: mult x ceil(log10(n + 1))."""
    return mult * math.ceil(math.log10(n + 1))


class _Item(NamedTuple):
    """Sorts in sending order: fewest transmits, then longest, then newest. IDs are unique."""

    transmits: int
    negative_length: int
    negative_id: int
    name: str
    message: bytes


class BroadcastQueue:
    """Messages keyed by the member that they are about.

    A message longer than `bytes_max` would never fit into a packet, and is dropped. While a cluster forms, the queue holds a
    message for every member, so filling a packet must not scan all of them.
    """

    def __init__(self, *, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._order: list[_Item] = []
        self._by_member: dict[str, _Item] = {}
        self._next_id = 1

    def __len__(self) -> int:
        return len(self._order)

    def __contains__(self, item_id: int) -> bool:
        return any(item.negative_id == -item_id for item in self._order)

    def enqueue(self, name: str, message: bytes) -> int:
        """Queue a message about `name`, replacing the previous one. Return its ID; `id in queue` is true while it is queued."""
        former = self._by_member.pop(name, None)
        if former is not None:
            del self._order[bisect_left(self._order, former)]
        item_id = self._next_id
        self._next_id += 1
        if len(message) <= self._bytes_max:
            self._add(_Item(0, -len(message), -item_id, name, message))
        return item_id

    def prune(self, count: int) -> None:
        """Drop the most often transmitted messages until `count` are left."""
        for item in self._order[count:]:
            del self._by_member[item.name]
        del self._order[count:]

    def take(self, *, part_overhead: int, limit: int, transmits_max: int, count_max: int = 254) -> list[bytes]:
        """Return up to `count_max` distinct messages that fit into `limit` bytes, with `part_overhead` for each.

        This counts as one transmission. A message is dropped after `transmits_max` transmissions.
        """
        taken: list[_Item] = []
        index = 0
        while index < len(self._order) and len(taken) < count_max:
            item = self._order[index]
            size = len(item.message) + part_overhead
            if size <= limit:
                limit -= size
                taken.append(self._order.pop(index))
            else:  # Skip to the next message that is short enough, or has more transmits.
                index = bisect_left(self._order, (item.transmits, part_overhead - limit), index + 1)
        for item in taken:
            del self._by_member[item.name]
            if item.transmits + 1 < transmits_max:
                self._add(item._replace(transmits=item.transmits + 1))
        return [item.message for item in taken]

    def _add(self, item: _Item) -> None:
        insort(self._order, item)
        self._by_member[item.name] = item
