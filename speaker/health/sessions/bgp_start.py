"""Tracks whether routers may still retain the previous speaker's routes, by BGP graceful restart. Pure.

While they may, monitor.py publishes `bgp_starting`, so that the other nodes do not take a session that is down for lost routes.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from config.model import Peer
from speaker.health.reports.report import HealthReport


class BgpStart:
    """The period after a speaker's start in which it opens its BGP sessions. Once `is_over`, it never begins again."""

    def __init__(self) -> None:
        self.is_over = False
        self._established: set[str] = set()

    def update(self, peers: Iterable[Peer], bgp_sessions: Mapping[str, bool], predecessor: HealthReport | None) -> None:
        """End the BGP start-up period once a session that is down no longer implies routes retained by graceful restart.

        Sessions open one by one, those with BFD seconds after the others. A session that ends takes its routes with it.
        """
        established = {name for name, is_up in bgp_sessions.items() if is_up}
        graceful = {peer.name for peer in peers if peer.graceful_restart}
        all_have_opened = bool(established) and graceful <= established
        one_has_ended = not self._established <= established
        self._established = established
        if all_have_opened or one_has_ended or _left_no_routes(predecessor):
            self.is_over = True


def _left_no_routes(predecessor: HealthReport | None) -> bool:
    """Return whether the previous speaker is known to have left no routes in any router."""
    return predecessor is not None and not (predecessor.bgp or predecessor.bgp_restarting or predecessor.bgp_starting)
