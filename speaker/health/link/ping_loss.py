"""Tracks the loss of memberlist's regular pings. Pure.

Such loss is a reason to probe the routers and to warn, but does not show whose link is bad.
"""

from __future__ import annotations

import math
from collections import deque
from typing import Final

from memberlist.effects import PingLost
from speaker.health.tally import TOLERATED, Tally

QUIET_S: Final = 30.0
"""After this time without a lost ping, the loss is over."""
_LOSSES_TO_REPORT: Final = 20
_REPORT_AFTER_S: Final = 30.0
"""How long ping loss must last before it is reported. By then the routers have usually shown whose link is bad."""
_SHARE_TO_REPORT: Final = 2 * TOLERATED


class PingLoss:
    """Tracks memberlist's recent lost pings, to tell lasting packet loss from a single miss."""

    def __init__(self) -> None:
        self.ends_at = -math.inf
        """Until when the link counts as losing pings. It takes two lost pings within QUIET_S to set this."""
        self._first_at = -math.inf
        self._last_at = -math.inf
        self._losses: deque[PingLost] = deque(maxlen=_LOSSES_TO_REPORT)

    def lost(self, event: PingLost, now: float) -> None:
        """Record a lost ping."""
        if now < self._last_at + QUIET_S:
            self.ends_at = now + QUIET_S
        else:
            self._losses.clear()
        if not self._losses:
            self._first_at = now
        self._last_at = now
        self._losses.append(event)

    def explained(self) -> None:
        """Discard the losses so far, because they have another known cause."""
        self._losses.clear()

    def share_to_report(self, now: float) -> float | None:
        """Return the fraction of memberlist's pings that were lost, if it is high and has lasted; otherwise None."""
        has_lasted = self._first_at + _REPORT_AFTER_S <= now < self.ends_at
        if not has_lasted or len(self._losses) < _LOSSES_TO_REPORT:
            return None
        _, *later = self._losses  # Each counts the answers since the previous one, so the first only marks the start.
        tally = Tally(sum(loss.answered_before for loss in later), len(later))
        return tally.share if tally.share >= _SHARE_TO_REPORT else None

    def targets(self) -> list[str]:
        """Return the members that the lost pings were for. While all is quiet, memberlist pings only one."""
        return sorted({loss.member.name for loss in self._losses})
