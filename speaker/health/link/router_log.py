"""Records which of this node's ARP and NDP requests its routers have answered. Pure.

A request counts toward loss only if the router has answered the one before it. So an outage, however long, is one lost
request.
"""

from __future__ import annotations

import math
from collections import defaultdict, deque
from dataclasses import dataclass
from typing import Final

from config.model import IPAddress
from speaker.decide.time_limits import PAUSE_S
from speaker.health.tally import Tally, total

KEPT_S: Final = 60.0
CLEAN_S: Final = 15.0
"""After this time without a lost request, the loss is over."""


@dataclass(slots=True)
class _Result:
    at: float
    router: IPAddress
    tally: Tally
    busy: bool
    """Whether the link was busy when the request was sent."""


class RouterLog:
    """A history of the ARP and NDP requests to this node's routers, and whether each was answered.

    Times are those at which requests were sent.
    """

    def __init__(self) -> None:
        self.is_silent = False
        """Whether all routers have been silent for longer than a pause."""
        self._first_miss_at = math.inf
        self._answering: set[IPAddress] = set()
        self._results: deque[_Result] = deque()
        self._first_loss_at = -math.inf
        self._last_loss_at = -math.inf

    def record(self, router: IPAddress, at: float, *, answered: bool, counts_loss: bool, busy: bool) -> None:
        """Record whether a router has answered a request. It may affect `is_silent`, and with `counts_loss` the tallies."""
        if counts_loss and router in self._answering:
            self._count(router, at, answered=answered, busy=busy)
        if answered:
            self._answering.add(router)
            self._first_miss_at = math.inf
        else:
            self._answering.discard(router)
            self._first_miss_at = min(self._first_miss_at, at)
        self.is_silent = at - self._first_miss_at > PAUSE_S

    def record_late_answer(self, router: IPAddress) -> None:
        """Count a router's last lost request as answered after all. ARP does not say which request an answer belongs to."""
        for result in reversed(self._results):
            if result.router == router and result.tally.lost:
                result.tally = Tally(answered=1)
                return

    def held_back(self, seconds: float) -> None:
        """Record that the next requests have waited for the budget of ARP frames. That time does not count as silence."""
        self._first_miss_at += seconds

    def interrupt(self) -> None:
        """Reset outage detection because probing of the routers pauses, so that the gap does not count as silence."""
        self.is_silent = False
        self._first_miss_at = math.inf
        self._answering.clear()

    def _count(self, router: IPAddress, at: float, *, answered: bool, busy: bool) -> None:
        self._results.append(_Result(at, router, Tally(answered=1) if answered else Tally(lost=1), busy))
        while self._results[0].at < at - KEPT_S:
            self._results.popleft()
        if answered:
            return
        if at >= self._last_loss_at + CLEAN_S:
            self._first_loss_at = at
        self._last_loss_at = at

    def lossy_since(self, now: float) -> float:
        """Return when the present loss began, as far as it is on record; `now` if there is none."""
        if now >= self._last_loss_at + CLEAN_S:
            return now
        return max(self._first_loss_at, now - KEPT_S)

    def tallies(self, since: float, *, with_busy: bool = False) -> dict[str, Tally]:
        """Return the answered and lost requests for each router. `with_busy` includes those sent while the link was busy."""
        by_router = defaultdict(list)
        for result in self._results:
            if result.at >= since and (with_busy or not result.busy):
                by_router[result.router].append(result.tally)
        return {str(router): total(tallies) for router, tallies in by_router.items()}
