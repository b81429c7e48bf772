"""Detects event loop stalls and clock jumps, so that this process does not suspect others for its own delays.

After a stall, probes look unanswered although their acks are waiting in the socket. The guard compares when each timer was due
with when it ran. probe.py consults it for every failed probe, and suspicion_resolver.py before declaring a death.
"""

from __future__ import annotations

from collections import deque
from typing import Final

_REMEMBERED_S: Final = 30.0
_REMEMBERED: Final = 256
_STARVED_WITHIN: Final = 4  # probe intervals, of which stalls take more than half


class LagGuard:
    """This process's stalls in the last 30 s. No member is declared dead before `judging_from`."""

    def __init__(self) -> None:
        self._latest: float | None = None
        self._stalls: deque[tuple[float, float]] = deque(maxlen=_REMEMBERED)  # (end time, duration)
        self.judging_from = 0.0
        self.longest_s = 0.0

    def clamped(self, now: float, interval_s: float) -> float:
        """Return a time that never goes backwards. A backward jump suspends failure verdicts for two intervals."""
        if self._latest is not None and now < self._latest:
            self.judging_from = max(self.judging_from, self._latest + 2 * interval_s)
            return self._latest
        self._latest = now
        return now

    def served(self, due: float | None, now: float, *, interval_s: float, worth_noting_s: float) -> None:
        """Record that work due at `due` ran at `now`. A stall longer than one interval suspends failure verdicts for two.

        So do many short ones, which show that this process is short of CPU.
        """
        if due is None or now - due <= worth_noting_s:
            return
        late_s = now - due
        self.longest_s = max(self.longest_s, late_s)
        while self._stalls and self._stalls[0][0] < now - _REMEMBERED_S:
            self._stalls.popleft()
        self._stalls.append((now, late_s))
        if late_s > interval_s or self._is_starved(now, interval_s):
            self.judging_from = max(self.judging_from, now + 2 * interval_s)

    def _is_starved(self, now: float, interval_s: float) -> bool:
        window_s = _STARVED_WITHIN * interval_s
        stalled_s = sum(late_s for ended, late_s in self._stalls if ended > now - window_s)
        return 2 * stalled_s > window_s

    def stalled(self, since: float, longer_than_s: float) -> bool:
        """Return whether a stall longer than `longer_than_s` ended after `since`."""
        recent_s = (late_s for ended, late_s in self._stalls if ended > since)
        return any(late_s > longer_than_s for late_s in recent_s)
