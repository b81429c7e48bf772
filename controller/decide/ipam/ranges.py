"""Finds the lowest free IP of a pool, and counts its usable IPs, for the ledger.

A range may have 2^64 IPs, so nothing iterates over a whole range. IPs are plain integers here,
because hashing address objects would take most of the time. An IP is "taken" if a Service holds
it, or if it is retained for a deleted Service.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Container, Iterable
from heapq import heapify, heappop, heappush

from config.model import AddressRange, IPAddress

BUGGY_OCTETS = (0, 255)


def is_buggy(address: IPAddress) -> bool:
    """Return whether avoidBuggyIPs excludes the address: IPv4, with a last octet of 0 or 255."""
    return address.version == 4 and _has_buggy_octet(int(address))


def _has_buggy_octet(address: int) -> bool:
    last_octet = address & 0xFF
    return last_octet in BUGGY_OCTETS


def usable_count(ip_range: AddressRange, *, avoid_buggy: bool) -> int:
    """Return the number of assignable IPs in the range."""
    if not avoid_buggy or ip_range.first.version == 6:
        return ip_range.size
    buggy_before_range = _count_buggy_up_to(int(ip_range.first) - 1)
    buggy_in_range = _count_buggy_up_to(int(ip_range.last)) - buggy_before_range
    return ip_range.size - buggy_in_range


def _count_buggy_up_to(address: int) -> int:
    """Return how many IPs from 0.0.0.0 up to and including this one end in .0 or .255."""
    # Each last octet recurs every 256 IPs. Up to 0.0.1.0, two IPs end in .0 and one in .255.
    return sum((address - octet) // 256 + 1 for octet in BUGGY_OCTETS)


class SkippedIPs:
    """The reserved and unusable IPs of one family of a pool, as sorted and merged ranges."""

    __slots__ = ("_firsts", "_lasts")

    def __init__(self, ranges: Iterable[AddressRange]) -> None:
        self._firsts: list[int] = []
        self._lasts: list[int] = []
        bounds = [(int(ip_range.first), int(ip_range.last)) for ip_range in ranges]
        for first, last in sorted(bounds):
            touches_previous = self._lasts and first <= self._lasts[-1] + 1
            if touches_previous:
                self._lasts[-1] = max(self._lasts[-1], last)
            else:
                self._firsts.append(first)
                self._lasts.append(last)

    def __contains__(self, address: int) -> bool:
        return self.end_of_range(address) is not None

    def end_of_range(self, address: int) -> int | None:
        """Return the last IP of the skipped range that contains this IP; None if none does."""
        index = bisect_right(self._firsts, address) - 1
        if index < 0 or address > self._lasts[index]:
            return None
        return self._lasts[index]


NOTHING_SKIPPED = SkippedIPs(())


class FreeAddresses:
    """Finds the lowest free IP of one range in amortized constant time.

    The cursor `_next` only moves up, past the IPs that are taken. An IP that is released behind
    the cursor goes into a heap, which is searched first. The caller tracks which IPs are taken,
    so claiming an IP needs no call here.
    """

    __slots__ = ("_avoid_buggy", "_last", "_next", "_released", "_released_heap", "_skipped")

    def __init__(
        self,
        ip_range: AddressRange,
        *,
        avoid_buggy: bool,
        skipped: SkippedIPs = NOTHING_SKIPPED,
    ) -> None:
        self._skipped = skipped
        self._next = int(ip_range.first)
        self._last = int(ip_range.last)
        self._avoid_buggy = avoid_buggy and ip_range.first.version == 4
        self._released: set[int] = set()
        self._released_heap: list[int] = []

    def lowest(self, taken: Container[int]) -> int | None:
        """Return the lowest address that is usable and not taken; None if there is none."""
        while self._released_heap:
            candidate = self._released_heap[0]
            if candidate not in taken:
                return candidate
            heappop(self._released_heap)
            self._released.discard(candidate)
        while self._next <= self._last:
            skipped_to = self._skipped.end_of_range(self._next)
            if skipped_to is not None:
                self._next = skipped_to + 1
            elif self._next in taken or self._is_avoided(self._next):
                self._next += 1
            else:
                return self._next
        return None

    def release(self, address: int) -> None:
        """Note that an address of the range is free again."""
        if self._is_avoided(address) or address in self._skipped:
            return
        behind_cursor = address < self._next
        if behind_cursor and address not in self._released:
            self._released.add(address)
            heappush(self._released_heap, address)

    def _is_avoided(self, address: int) -> bool:
        return self._avoid_buggy and _has_buggy_octet(address)


class PoolSpace:
    """The ranges of one family of a pool, in the order in which the user wrote them.

    A range is "open" until a search finds it full, and again once one of its IPs is released.
    Only open ranges are searched; a heap has their indexes.
    """

    __slots__ = ("_open_heap", "_open_set", "ranges", "skipped", "usable")

    def __init__(
        self,
        ranges: tuple[AddressRange, ...],
        *,
        avoid_buggy: bool,
        skipped: SkippedIPs = NOTHING_SKIPPED,
    ) -> None:
        self.skipped = skipped
        self.ranges = [FreeAddresses(ips, avoid_buggy=avoid_buggy, skipped=skipped) for ips in ranges]
        self.usable = sum(usable_count(ips, avoid_buggy=avoid_buggy) for ips in ranges)
        self._open_heap = list(range(len(self.ranges)))
        heapify(self._open_heap)
        self._open_set = set(self._open_heap)

    def lowest(self, taken: Container[int]) -> int | None:
        """Return the first free address: ranges in order, lowest address first."""
        while self._open_heap:
            index = self._open_heap[0]
            address = self.ranges[index].lowest(taken)
            if address is not None:
                return address
            heappop(self._open_heap)
            self._open_set.discard(index)
        return None

    def release(self, index: int, address: int) -> None:
        """Note that an address in the range with this index is free again."""
        self.ranges[index].release(address)
        if index not in self._open_set:
            self._open_set.add(index)
            heappush(self._open_heap, index)
