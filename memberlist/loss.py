"""Measures ping loss, to detect a network that is too lossy for the fast profiles.

Only probes whose target turned out to be alive are counted. Packet loss p in each direction leaves p(2 - p) of first pings
unanswered: 9.75 % at p = 5 %, which the fast profiles tolerate. At that rate, one 30 s window in ten exceeds the 12 % threshold
by chance. So the excess must also be statistically significant: over 30 s for heavy loss (17 %), or up to 300 s for slight
loss.
"""

from __future__ import annotations

import math
from collections import deque
from typing import Final

LOSSY_ABOVE: Final = 0.12
LOSSY_OVER_S: Final = 30.0
LONG_S: Final = 300.0
BEARABLE: Final = 0.0975  # ping loss at 5 % packet loss
_DEVIATIONS: Final = 4.5  # standard deviations; exceeded by chance about once in a thousand node-hours
CLEAN_BELOW: Final = 0.08
CLEAN_OVER_S: Final = 120.0
_SAMPLES_MIN: Final = 20


class LossMeter:
    """Becomes lossy at significantly more than 12 % ping loss over 30 s, and clean again below 8 % over 120 s."""

    def __init__(self) -> None:
        self._seconds: deque[tuple[int, int, int]] = deque()  # (the second, pings, unanswered ones)
        self._since: float | None = None  # the time of the first sample, or of the last change between lossy and clean
        self.lossy = False

    def note(self, now: float, *, answered: bool) -> None:
        """Record the outcome of a first ping. `lossy` is updated once a second."""
        if self._since is None:
            self._since = now
        second = int(now)
        pings = 1
        lost = 0 if answered else 1
        same_second = bool(self._seconds) and self._seconds[-1][0] == second
        if same_second:
            _, pings_before, lost_before = self._seconds.pop()
            pings += pings_before
            lost += lost_before
        self._seconds.append((second, pings, lost))
        if same_second:
            return
        while self._seconds[0][0] <= now - LONG_S:
            self._seconds.popleft()
        elapsed_s = now - self._since
        if self.lossy:
            share = self.share(CLEAN_OVER_S)
            verdict_flips = elapsed_s >= CLEAN_OVER_S and share is not None and share < CLEAN_BELOW
        elif elapsed_s >= LOSSY_OVER_S:
            verdict_flips = self._exceeds(LOSSY_OVER_S) or self._exceeds(LONG_S)
        else:
            verdict_flips = False
        if verdict_flips:
            self.lossy = not self.lossy
            self._seconds.clear()
            self._since = now

    def _exceeds(self, window_s: float) -> bool:
        """Return whether more than 12 % were unanswered, and more than chance can explain."""
        pings, lost = self._counted(window_s)
        if pings < _SAMPLES_MIN:
            return False
        by_chance = _DEVIATIONS * math.sqrt(BEARABLE * (1 - BEARABLE) / pings)
        return lost / pings > max(LOSSY_ABOVE, BEARABLE + by_chance)

    def _counted(self, window_s: float) -> tuple[int, int]:
        if not self._seconds:
            return 0, 0
        start = self._seconds[-1][0] - window_s
        pings = 0
        lost = 0
        for second, sent, unanswered in reversed(self._seconds):
            if second <= start:
                break
            pings += sent
            lost += unanswered
        return pings, lost

    def share(self, window_s: float = LOSSY_OVER_S) -> float | None:
        """Return the loss rate of first pings in the window; None with fewer than 20 samples."""
        pings, lost = self._counted(window_s)
        return lost / pings if pings >= _SAMPLES_MIN else None
