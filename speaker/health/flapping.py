"""Decides whether outages are so frequent that a link counts as flapping. Pure.

    state       meaning                        next state
    STEADY      no recent outage               WARNED after an outage
    WARNED      one outage, which is no flap   FLAPPING at the next; STEADY after WINDOW_S
    FLAPPING    the link keeps failing         WARNED once the link has lasted longer than before the last outage

The usual hold-down follows (damping.py). So a link that fails at regular intervals causes two failovers. A warned node does not
wait for the end of its next outage: it must rank last already when it returns, or it would take its IPs back for a moment.
"""

from __future__ import annotations

import math
from enum import Enum, auto
from typing import Final

WINDOW_S: Final = 60.0
"""An outage that begins within this time after another one is a flap."""


class FlapState(Enum):
    """Whether a link is flapping. The module's docstring has the transitions."""

    STEADY = auto()
    WARNED = auto()
    FLAPPING = auto()


class Flaps:
    """Counts outages. Call update() after each one, when `down_since` changes, and at `wake_at`."""

    def __init__(self, started_at: float) -> None:
        self.state = FlapState.STEADY
        self.wake_at: float | None = None
        self._started_at = started_at
        self._returned_at = -math.inf
        self._flapping_until = -math.inf

    def outage_ended(self, began_at: float, now: float) -> None:
        """Count an outage that has ended at `now`, unless it overlaps the previous one or the speaker's start."""
        if began_at <= max(self._started_at, self._returned_at):
            return
        lasted_s = began_at - self._returned_at
        if lasted_s < WINDOW_S:
            self._flapping_until = max(self._flapping_until, now + lasted_s)
        self._returned_at = now

    def update(self, now: float, *, down_since: float | None = None) -> None:
        """Recompute `state` and `wake_at`. `down_since` is the start of an outage that has not ended yet."""
        steady_at = self._returned_at + WINDOW_S
        is_down_again = down_since is not None and self._returned_at < down_since < steady_at
        if now < self._flapping_until:
            self.state = FlapState.FLAPPING
            self.wake_at = self._flapping_until
        elif is_down_again:
            self.state = FlapState.FLAPPING
            self.wake_at = None
        elif now < steady_at:
            self.state = FlapState.WARNED
            self.wake_at = steady_at
        else:
            self.state = FlapState.STEADY
            self.wake_at = None
