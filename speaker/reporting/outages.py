"""Records how long each IP went unanswered when it moved to or from this node.

metrics.py reports the phases of a takeover, and /status shows the result for `lbctl events` and the dashboard. In a planned
planned move this node answers until the next one has announced the IP, so the outage is 0. Times are passed in.
"""

from __future__ import annotations

from bisect import bisect
from collections import deque
from collections.abc import Iterable, Sequence
from typing import Final

from config.model import IPAddress
from metallb_py.status.layer2 import Takeover

HISTORY_MAX: Final = 1000
"""How many moves are kept: more than a node usually has IPs."""

TAKEOVER_MAX_S: Final = 60.0
"""A takeover that takes longer was abandoned: the IP went to another node, or its Service was deleted."""


class Outages:
    """The most recent moves of IPs to and from this node."""

    def __init__(self) -> None:
        self._deaths: list[tuple[float, float]] = []
        """For each dead node, when it was declared dead and when it stopped responding; sorted."""
        self._silent_since: dict[IPAddress, float] = {}
        self._ended: deque[Takeover] = deque(maxlen=HISTORY_MAX)

    def died(self, now: float, suspected_s: float) -> None:
        """Record that a node was declared dead, `suspected_s` after it was first suspected."""
        self._deaths.append((now, now - suspected_s))
        del self._deaths[:-HISTORY_MAX]

    def decided(self, addresses: Iterable[IPAddress], died_at: float) -> None:
        """Record that this node takes over IPs of the node that was declared dead at `died_at`."""
        place = bisect(self._deaths, (died_at,))  # A linear search for each Service would delay the takeover.
        nearest = self._deaths[max(0, place - 1) : place + 1]  # `died_at` is only close to the recorded time of the death.

        def distance_s(death: tuple[float, float]) -> float:
            declared_at, _ = death
            return abs(declared_at - died_at)

        _, silent_since = min(nearest, key=distance_s, default=(died_at, died_at))
        self._silent_since |= dict.fromkeys(addresses, silent_since)

    def announced(self, address: IPAddress, now: float, wall_clock: float) -> None:
        """Record the first announcement of an IP."""
        since = self._silent_since.pop(address, None)
        if since is not None and now - since < TAKEOVER_MAX_S:
            outage_s = round(now - since, 3)
            self._ended.append(Takeover(address=str(address), announced_at=round(wall_clock, 3), outage_s=outage_s))

    def handed_over(self, address: IPAddress, wall_clock: float) -> None:
        """Record that the next node announced an IP while this one still answered for it."""
        self._ended.append(Takeover(address=str(address), announced_at=round(wall_clock, 3), outage_s=0.0))

    def report(self) -> Sequence[Takeover]:
        """Return the moves for /status, oldest first."""
        return list(self._ended)
