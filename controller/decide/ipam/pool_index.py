"""Two indexes for the ledger: the pool range that contains an IP, and the IPs that can be shared.

The ledger uses them on every claim and release, so their cost does not depend on the size of a
pool. IPs are integers here. Pure.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable
from typing import NamedTuple
from weakref import WeakKeyDictionary

import msgspec

from config.model import Pool
from controller.decide.sharing import Sharing


class PoolRange(msgspec.Struct, frozen=True):
    """A range of a pool, with its index among the pool's ranges of that family."""

    first: int
    last: int
    pool: Pool
    index: int


class RangeIndex:
    """The ranges of all pools, which do not overlap."""

    def __init__(self, pools: Iterable[Pool]) -> None:
        self._ranges_by_version: dict[int, list[PoolRange]] = {4: [], 6: []}
        for pool in pools:
            for version, ranges in self._ranges_by_version.items():
                of_version = [ips for ips in pool.ranges if ips.first.version == version]
                for index, ips in enumerate(of_version):
                    ranges.append(PoolRange(int(ips.first), int(ips.last), pool, index))
        for ranges in self._ranges_by_version.values():
            ranges.sort(key=_first_ip)

    def find(self, version: int, address: int) -> PoolRange | None:
        """Return the range that contains an address of a version (4 or 6)."""
        ranges = self._ranges_by_version[version]
        # Only the last range that starts at or before the address can contain it.
        index = bisect_right(ranges, address, key=_first_ip) - 1
        if index < 0 or address > ranges[index].last:
            return None
        return ranges[index]


def _first_ip(pool_range: PoolRange) -> int:
    return pool_range.first


class Position(NamedTuple):
    """An IP within its pool. Positions sort in allocation order: by range, then by IP."""

    range_index: int
    number: int


class ShareableAddresses(msgspec.Struct):
    """The IPs in one family of a pool that Services hold with the same sharing key."""

    positions: list[Position] = msgspec.field(default_factory=list)
    """The IPs, in allocation order."""
    search_from: WeakKeyDictionary[Sharing, int] = msgspec.field(default_factory=WeakKeyDictionary)
    """The index in `positions` at which to resume the search for a Service with these ports and
    backends. An earlier search found that such a Service cannot share any IP before it.
    For example, if port 80 is in use on the first 500 IPs, a search for port 80 starts at 500.
    The keys are weak, or each edit of a Service's ports would leave an entry behind."""

    def add(self, position: Position) -> None:
        """Add an IP that got its first user, so that other Services may share it."""
        if self.positions and position < self.positions[-1]:
            # A resumed search could skip the new IP.
            self.search_from.clear()
        insort(self.positions, position)

    def user_left(self, position: Position, *, was_last: bool) -> None:
        """Record that one of the IP's users released it."""
        index = bisect_left(self.positions, position)
        if was_last:
            del self.positions[index]
        # The user's ports are free now, so searches that have passed this IP must return to it.
        for sharing, start in self.search_from.items():
            self.search_from[sharing] = min(start, index)
