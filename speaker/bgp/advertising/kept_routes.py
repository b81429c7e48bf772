"""Judges why a router would keep this node's routes if the node died now. No I/O.

Only the node itself knows which routes it has sent, and whether its BFD is up. So it publishes the result in its health report,
and after its death, the others decide by its last report whether to outbid its routes (outbidding.py).
"""

from __future__ import annotations

import math
from typing import Final

from speaker.bgp.state import NeighborState
from speaker.decide.route_failover import Kept

SETTLE_S: Final = 10.0
"""How long a reason is still published after it has ended. A failing node withdraws routes, but that may reach no router."""


def kept_by_router(session: NeighborState, *, has_routes: bool, has_bfd: bool, is_starting: bool) -> Kept:
    """Return why one router would keep this node's routes.

    `has_routes` says that the session has routes with route failover, and `has_bfd` that its BFD session is up.
    """
    is_graceful = session.neighbor.graceful_restart_s is not None
    if is_graceful and is_starting:  # The router may have routes of the previous speaker.
        return Kept.ANYWAY
    if not has_routes:
        return Kept.NOT
    if not session.up:
        was_ever_up = session.established > 0
        return Kept.ANYWAY if is_graceful and was_ever_up else Kept.NOT
    kept = Kept.NOT
    if not has_bfd:
        kept |= Kept.WITHOUT_BFD
    if session.keeps_routes:
        kept |= Kept.FOR_RESTART
    return kept


class KeptRoutes:
    """Keeps each reason published from when it applies until SETTLE_S after its end. Call update() also at `wake_at`."""

    def __init__(self) -> None:
        self._ends_at: dict[Kept, float] = {}

    def update(self, present: Kept, now: float) -> Kept:
        """Record the reasons that apply now, and return those to publish."""
        for reason in present:
            self._ends_at[reason] = math.inf
        published = Kept.NOT
        for reason, ends_at in list(self._ends_at.items()):
            if now >= ends_at:
                del self._ends_at[reason]
                continue
            published |= reason
            if reason not in present:
                self._ends_at[reason] = min(ends_at, now + SETTLE_S)
        return published

    @property
    def wake_at(self) -> float:
        """When the next reason is no longer published."""
        return min(self._ends_at.values(), default=math.inf)
