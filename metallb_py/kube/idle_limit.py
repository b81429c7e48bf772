"""Learns the idle timeout of a proxy in front of the API server, so that watches end before it cuts them. Pure.

HTTP/1.1 has no ping, a proxy does not count TCP keepalives as traffic, and bookmarks come only once a minute.
"""

from __future__ import annotations

from math import inf
from typing import Final

SHORTEST_S: Final = 15.0
"""A cut after a shorter silence counts as a failure, and not as an idle timeout."""
TOLERANCE_S: Final = 2.0
"""Two cuts show a limit if their silences differ by no more than this. A single cut may be a server's crash."""
WATCH_SHARE: Final = 0.85  # A watch may last this fraction of the idle timeout.
REMEMBER_S: Final = 3600.0


class IdleLimit:
    """The idle timeout that the watches of one Reflector have met."""

    def __init__(self) -> None:
        self._last_silence_s = inf
        self._limit_s = inf
        self._expires_at = -inf

    def record_cut(self, silence_s: float, now: float) -> None:
        """Record that the other end has closed a watch after this long without data."""
        if abs(silence_s - self._last_silence_s) <= TOLERANCE_S:
            self._limit_s = silence_s
            self._expires_at = now + REMEMBER_S
        self._last_silence_s = silence_s

    def longest_watch_s(self, now: float) -> float:
        """Return how long the next watch may last."""
        return WATCH_SHARE * self._limit_s if now < self._expires_at else inf
