"""Decides when the cache of a kind is stale. Pure.

A watch can be open but dead, held by a proxy or lost by the server, and only silence reveals that. After too long without
an event or the regular end of a watch, the Reflector relists, and the kind is reported as stale until the list completes.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from math import inf
from typing import Final

import msgspec

GRACE_S: Final = 60.0
"""How much longer than the duration of a watch the server may be silent."""


class Freshness(msgspec.Struct, eq=False):
    """When a Reflector last received data, in event loop time.

    Attributes:
        kind: the kind of object.
        last_seen_at: when the last list, event, bookmark or regular end of a watch came; None before the first list.
        watch_s: how long the present watch may last.
    """

    kind: str
    last_seen_at: float | None = None
    watch_s: float = 0.0

    @property
    def stale_at(self) -> float:
        """When the cache becomes stale; never before the first list."""
        return inf if self.last_seen_at is None else self.last_seen_at + self.watch_s + GRACE_S

    def is_overdue(self, now: float) -> bool:
        """Return whether nothing has arrived for so long that the cache could become stale during one more watch."""
        return self.last_seen_at is not None and now > self.last_seen_at + max(self.watch_s, GRACE_S)


def stale_seconds(freshness: Iterable[Freshness], now: float) -> Mapping[str, int]:
    """Return the seconds since each kind's last event, or 0 if it is not stale."""
    by_kind: dict[str, int] = {}
    for cache in freshness:
        silent_s = 0
        if cache.last_seen_at is not None and now >= cache.stale_at:
            silent_s = int(now - cache.last_seen_at)
        by_kind[cache.kind] = max(silent_s, by_kind.get(cache.kind, 0))
    return by_kind
