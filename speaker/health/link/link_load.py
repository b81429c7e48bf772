"""Tells an overloaded link from a bad one. Pure.

Loss on a busy link may come from a flood, which would follow the IPs to the next node. So such loss moves no IP.
The speed of a virtual link is unknown, hence the fixed rates.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from speaker.health.forwarding_check.probes import LinkCounters

BUSY_BYTES_PER_S: Final = 5_000_000
BUSY_PACKETS_PER_S: Final = 20_000
_AVERAGED_S: Final = 5.0
"""The period over which the traffic rate is averaged.

A burst is no flood, and some drivers update their counters only every two seconds.
"""


class LinkLoad:
    """The load of one interface."""

    def __init__(self) -> None:
        self.is_busy = False
        self._readings: deque[tuple[float, LinkCounters]] = deque()

    def observe(self, counters: LinkCounters, now: float) -> None:
        """Compute the average traffic rate from new interface counters, and mark the link as busy if it is high."""
        self._readings.append((now, counters))
        first_at, first = self._readings[0]
        elapsed_s = now - first_at
        if elapsed_s >= _AVERAGED_S:
            self._readings.popleft()
        has_many_bytes = counters.octets - first.octets > BUSY_BYTES_PER_S * elapsed_s
        has_many_packets = counters.packets - first.packets > BUSY_PACKETS_PER_S * elapsed_s
        self.is_busy = has_many_bytes or has_many_packets
