"""Decides when a speaker is Ready, so that a rollout replaces the next one only after this one works."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

BGP_WAIT_S: Final = 30.0
"""A router that is down must not block a rollout."""


class Readiness:
    """`plan` and `bgp` return what they still wait for, or an empty string."""

    def __init__(self, plan: Callable[[], str], bgp: Callable[[], str], clock: Callable[[], float]) -> None:
        self._plan = plan
        self._bgp = bgp
        self._clock = clock
        self._planned_at: float | None = None
        self._ready = False

    def why_not(self) -> str:
        """Return why the speaker is not ready, or an empty string. Once ready it stays so: it works without the API server."""
        if self._ready:
            return ""
        if self._planned_at is None:
            if pending := self._plan():
                return pending
            self._planned_at = self._clock()
        pending = self._bgp() if self._clock() - self._planned_at < BGP_WAIT_S else ""
        self._ready = not pending
        return pending
