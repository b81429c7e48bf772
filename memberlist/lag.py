"""Detects event loop stalls and clock jumps, so that this process does not suspect others for its own delays.

A stall is the time from when a timer was due until it ran. There are two kinds:

    sudden   The whole host may have been paused, and have lost the answers that it was waiting for. So the probes and checks
             that overlap the stall are repeated, and after a long one no member is declared dead for two probe intervals.
    usual    It follows a similar one, so the process is short of CPU. A repeated probe would only meet the next stall. The
             answers wait in the sockets, which the agent reads before it judges, so nothing is repeated or suspended.

In a series of stalls, one is sudden only if it is more than twice as long as each before it. So repeats cannot go on forever.
"""

from __future__ import annotations

from collections import deque
from typing import Final, NamedTuple

_REMEMBERED_S: Final = 30.0
_REMEMBERED_STALLS: Final = 256
_SERIES_GAP_S: Final = 5.0
"""For how long after a stall a similar one is usual."""
_STARVED_STALLS: Final = 10
_STARVED_S: Final = 3.0
"""This many usual stalls in 30 s, which take this long together, are worth a report."""


class _Stall(NamedTuple):
    ended_at: float
    length_s: float
    is_sudden: bool


class LagGuard:
    """This process's stalls in the last 30 s. No member is declared dead before `judging_from`."""

    def __init__(self) -> None:
        self._latest: float | None = None
        self._stalls: deque[_Stall] = deque(maxlen=_REMEMBERED_STALLS)
        self.judging_from = 0.0
        self.longest_s = 0.0
        self.usual_s = 0.0
        """The longest usual stall of late, by which any step may be delayed; 0 while the process has enough CPU."""

    def clamped(self, now: float, interval_s: float) -> float:
        """Return a time that never goes backwards. A backward jump suspends failure verdicts for two intervals."""
        if self._latest is not None and now < self._latest:
            self.judging_from = max(self.judging_from, self._latest + 2 * interval_s)
            return self._latest
        self._latest = now
        return now

    def served(self, due: float | None, now: float, *, interval_s: float, worth_noting_s: float) -> None:
        """Record that work due at `due` ran at `now`."""
        if due is not None and now - due > worth_noting_s:
            self._record(due, now, interval_s)
        elif self.usual_s and now > self._stalls[-1].ended_at + _SERIES_GAP_S:
            self.usual_s = 0.0

    def _record(self, due: float, now: float, interval_s: float) -> None:
        length_s = now - due
        self.longest_s = max(self.longest_s, length_s)
        series = self._since(due - _SERIES_GAP_S)
        is_sudden = all(length_s > 2 * stall.length_s for stall in series)
        if not is_sudden:
            usual_lengths_s = [stall.length_s for stall in series if not stall.is_sudden]
            self.usual_s = max([length_s, *usual_lengths_s])
        elif length_s > interval_s:
            self.judging_from = max(self.judging_from, now + 2 * interval_s)
        while self._stalls and self._stalls[0].ended_at < now - _REMEMBERED_S:
            self._stalls.popleft()
        self._stalls.append(_Stall(now, length_s, is_sudden))

    def _since(self, start: float) -> list[_Stall]:
        return [stall for stall in self._stalls if stall.ended_at > start]

    def is_starved(self) -> bool:
        """Return whether the lack of CPU is serious and has lasted for a while."""
        lengths_s = [stall.length_s for stall in self._stalls if not stall.is_sudden]
        return bool(self.usual_s) and len(lengths_s) >= _STARVED_STALLS and sum(lengths_s) >= _STARVED_S

    def stalled(self, since: float, longer_than_s: float) -> bool:
        """Return whether a sudden stall longer than `longer_than_s` ended after `since`."""
        sudden = (stall for stall in self._since(since) if stall.is_sudden)
        return any(stall.length_s > longer_than_s for stall in sudden)
