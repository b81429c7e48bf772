"""Lets a new speaker Pod find out that it only replaces another, although it seems to be the first after a boot. Pure.

The file of boot_marker.py is lost with the Pod. But the other speakers saw the previous one leave, and say how long ago.
If the host's uptime is longer than that, it has not booted since. Both are durations, so no clocks are compared.
"""

from __future__ import annotations

from typing import Final

from config.model import NodeName
from speaker.decide.health import PreemptDelay
from speaker.decide.time_limits import ANSWER_S
from speaker.health.reports.messages import PredecessorLeft
from speaker.health.reports.report import HealthReport
from speaker.health.service_proxy.kube_proxy import LATE_STARTUP_S

LATE_NEWS_S: Final = 2 * ANSWER_S
"""How late a peer may have heard of a leave, plus the time that its message takes. No speaker leaves this soon after a boot."""


class Predecessors:
    """The speakers that have left lately, each with the time at which it left and its last preempt delay."""

    def __init__(self) -> None:
        self._left: dict[NodeName, tuple[float, PreemptDelay | None]] = {}

    def on_left(self, node: NodeName, last_report: HealthReport | None, now: float) -> None:
        """Record that a speaker has said that it stops.

        A death does not count, because it may be noticed only after the boot.
        """
        if last_report is not None:
            self._left[node] = (now, last_report.preempt_delay)

    def on_joined(self, node: NodeName, report: HealthReport | None, now: float) -> PredecessorLeft | None:
        """Return the message for a speaker that has joined, if it reports a boot and another has left its node."""
        left = self._left.pop(node, None)
        delay = None if report is None else report.preempt_delay
        if left is None or delay is None or not delay.follows_boot:
            return None
        left_at, last_delay = left
        return PredecessorLeft(now - left_at, last_delay)

    def expire(self, now: float) -> None:
        """Forget the speakers that left so long ago that a successor in the same boot cannot take itself for the first."""
        self._left = {node: (at, delay) for node, (at, delay) in self._left.items() if now < at + LATE_STARTUP_S}


def ran_since_boot(message: PredecessorLeft, uptime_s: float) -> bool:
    """Return whether the previous speaker left after this host's boot."""
    return message.age_s + LATE_NEWS_S < uptime_s
