"""Tells an overloaded link from a bad one. Pure.

TCP slows down on a link that loses packets. One that loses them and stays busy is full, as in a flood. The load would follow the
IPs to the next node, so such loss is no reason to move them. The speed of a virtual link is unknown, hence the fixed rates.
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple

from speaker.health.datapath.probes import LinkCounters

BUSY_BYTES_PER_S: Final = 5_000_000
BUSY_PACKETS_PER_S: Final = 20_000
_BUSY_FOR_S: Final = 3.0
"""Some drivers update their counters only every two seconds."""


class _Reading(NamedTuple):
    at: float
    counters: LinkCounters


class LinkLoad:
    """The load of one interface."""

    def __init__(self) -> None:
        self.busy_until = -math.inf
        self._last: _Reading | None = None

    def observe(self, counters: LinkCounters, now: float) -> None:
        """Compute the traffic rate from new interface counters, and mark the link as busy if it is high."""
        last = self._last
        self._last = _Reading(now, counters)
        if last is None:
            return
        elapsed_s = now - last.at
        has_many_bytes = counters.octets - last.counters.octets > BUSY_BYTES_PER_S * elapsed_s
        has_many_packets = counters.packets - last.counters.packets > BUSY_PACKETS_PER_S * elapsed_s
        if has_many_bytes or has_many_packets:
            self.busy_until = now + _BUSY_FOR_S
