"""Keeps the last report of each speaker with BGP sessions that has left, for its successor. Pure.

Every speaker that saw the leave sends it. lost_sessions.py then stops the rollout if the new speaker lacks a session.
"""

from __future__ import annotations

from config.model import NodeName
from speaker.decide.time_limits import REPLACEMENT_S
from speaker.health.reports import report
from speaker.health.reports.messages import PredecessorReport


class SessionRelay:
    """The last reports of the speakers that have left lately. Each is kept for REPLACEMENT_S."""

    def __init__(self) -> None:
        self._left: dict[NodeName, tuple[float, bytes]] = {}  # When each left, and its encoded report.

    def on_left(self, node: NodeName, meta: bytes, now: float) -> None:
        """Record that a speaker has said that it stops."""
        self._expire(now)
        last_report = report.decode(meta)
        if last_report is not None and last_report.sessions is not None:
            self._left[node] = (now, meta)

    def on_joined(self, node: NodeName, now: float) -> PredecessorReport | None:
        """Return the message for a speaker that has joined, if another has just left its node."""
        self._expire(now)
        if node not in self._left:
            return None
        _, meta = self._left.pop(node)
        return PredecessorReport(meta)

    def _expire(self, now: float) -> None:
        self._left = {node: (at, meta) for node, (at, meta) in self._left.items() if now < at + REPLACEMENT_S}
