"""Decides whether outages are so frequent that a link counts as flapping. Pure.

It flaps from its second outage within WINDOW_S, until it has been up for as long as between the last two.
The usual hold-down follows (damping.py). So a link that fails at regular intervals causes two failovers. A node does not
wait for the end of its second outage: it must rank last already when it returns, or it would take its IPs back for a moment.
"""

from __future__ import annotations

import math
from typing import Final

WINDOW_S: Final = 60.0
"""An outage that begins within this time after another one is a flap."""


class Flaps:
    """Counts outages. Call update() after each one, when `down_since` changes, and at `wake_at`."""

    def __init__(self, started_at: float) -> None:
        self.is_flapping = False
        self.wake_at: float | None = None
        self._started_at = started_at
        self._returned_at = -math.inf
        self._flapping_until = -math.inf

    def outage_ended(self, began_at: float, now: float) -> None:
        """Count an outage that has ended at `now`, unless it overlaps the previous one or the speaker's start."""
        if began_at <= max(self._started_at, self._returned_at):
            return
        uptime_s = began_at - self._returned_at
        if uptime_s < WINDOW_S:
            self._flapping_until = max(self._flapping_until, now + uptime_s)
        self._returned_at = now

    def update(self, now: float, *, down_since: float | None = None) -> None:
        """Recompute `is_flapping` and `wake_at`. `down_since` is the start of an outage that has not ended yet."""
        steady_at = self._returned_at + WINDOW_S
        is_down_again = down_since is not None and self._returned_at < down_since < steady_at
        self.is_flapping = is_down_again or now < self._flapping_until
        self.wake_at = self._flapping_until if now < self._flapping_until else None
