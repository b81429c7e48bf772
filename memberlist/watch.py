"""The hash ring of member names. In the ring profile, each member watches its three successors.

Fixed watchers probe a dead member within one watch interval, at any cluster size. Hashing spreads neighbors across racks.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from functools import lru_cache
from heapq import nsmallest


@lru_cache(maxsize=10_000)
def place(name: str) -> bytes:
    """Return a name's position on the hash ring."""
    return hashlib.sha256(name.encode()).digest()[:8]


def successors(own: str, others: Iterable[str], count: int) -> tuple[str, ...]:
    """Return up to `count` names that follow `own` on the hash ring."""
    here = place(own), own

    def distance(name: str) -> tuple[bool, bytes, str]:
        there = place(name), name
        wraps_around = there < here
        return (wraps_around, *there)

    candidates = {name for name in others if name != own}
    return tuple(nsmallest(count, candidates, key=distance))
