"""Remembers the recent losses of a BGP session, because one that flaps is up whenever somebody looks. No I/O."""

from __future__ import annotations

from collections import deque
from typing import Final

from metallb_py.status.bgp import LOSS_WINDOW_S

_LOSSES_MAX: Final = 1000


class Losses:
    """When one session was lost, and the `cause` of its last loss. Times are monotonic seconds."""

    def __init__(self) -> None:
        self.cause = ""
        self._times: deque[float] = deque(maxlen=_LOSSES_MAX)

    def record(self, cause: str, now: float) -> None:
        """Add a loss."""
        self.cause = cause
        self._times.append(now)

    def recent(self, now: float) -> int:
        """Return the number of losses within LOSS_WINDOW_S."""
        return sum(now - lost_at < LOSS_WINDOW_S for lost_at in self._times)
