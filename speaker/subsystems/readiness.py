"""Decides when a speaker is Ready, so that a rollout replaces the next one only after this one works."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

BGP_WAIT_S: Final = 30.0
"""How long readiness waits for any BGP session, and for steering rules. What never worked must not block a rollout."""


class Readiness:
    """The speaker's readiness check.

    It waits for three things in turn: the first decisions; BGP and the rules of traffic steering, for at most BGP_WAIT_S;
    and the BGP sessions and advertisements that the restart has lost, without a limit.
    The callbacks `plan`, `bgp`, `rules` and `lost` return what they still wait for, or an empty string.
    """

    def __init__(
        self,
        plan: Callable[[], str],
        bgp: Callable[[], str],
        lost: Callable[[], str],
        clock: Callable[[], float],
        *,
        rules: Callable[[], str] = lambda: "",
    ) -> None:
        self._plan_pending = plan
        self._bgp_pending = bgp
        self._rules_pending = rules
        self._lost_sessions = lost
        self._clock = clock
        self._planned_at: float | None = None
        self._ready = False

    def why_not(self) -> str:
        """Return why the speaker is not ready, or an empty string.

        Once ready it stays ready, because it keeps working without the API server.
        """
        if self._ready:
            return ""

        if self._planned_at is None:
            pending = self._plan_pending()
            if pending:
                return pending
            self._planned_at = self._clock()

        waited_s = self._clock() - self._planned_at
        if waited_s < BGP_WAIT_S:
            pending = self._bgp_pending() or self._rules_pending()
            if pending:
                return pending

        lost = self._lost_sessions()
        self._ready = not lost
        return lost
