"""Keeps what other nodes' probes have found out about this node. Pure.

A node cannot test from outside whether it forwards. So another speaker probes it (path.py), and reports each failure to it.
A report that this node accepts is a "verdict", and the node publishes the fault itself. Each fault is in one of three states:

    state   meaning                           next state
    clear   no report                         heard at a report
    heard   reports arrive, and move no IP    held at an accepted one; for Unreachable, only after HEARD_S of reports
    held    the fault is published            clear when a probe passes, or the node no longer serves what was probed

Any node's passing probe counts. An end of the reports does not, because their sender may have died.
"""

from __future__ import annotations

from collections.abc import Container
from dataclasses import dataclass
from math import inf
from typing import Final

from speaker.decide.health import Check, Fault
from speaker.decide.world import World
from speaker.health.datapath.targets import serves
from speaker.health.messages import ProbeFailed

REPEAT_S: Final = 5.0
"""A report is repeated within this time. Release 0.3 never says that a probe passes, so its verdicts last only this long."""
HEARD_S: Final = 1.5
"""For how long reports of silence must arrive. After an outage the last ones come all at once, and are no longer true."""


@dataclass(frozen=True, slots=True)
class _Verdict:
    report: ProbeFailed
    expires_at: float


class Verdicts:
    """The faults that other nodes' probes have found in this node. Call failing() again at wake_at()."""

    def __init__(self) -> None:
        self._held: dict[Fault, _Verdict] = {}
        self._heard: dict[Fault, tuple[float, float]] = {}
        """When the first and the last of an unbroken series of reports arrived."""

    def failed(self, report: ProbeFailed, now: float, *, accepted: bool) -> bool:
        """Record another node's report of failing probes; return whether it raises a new fault.

        DataPathProber.accepts() decides whether it is `accepted`.
        """
        first_at, last_at = self._heard.get(report.fault, (now, now))
        if now - last_at > REPEAT_S:
            first_at = now
        self._heard[report.fault] = (first_at, now)
        may_be_outdated = report.fault.check is Check.UNREACHABLE and now - first_at < HEARD_S
        if not accepted or may_be_outdated:
            return False
        held = self._held.get(report.fault)
        # A verdict about the whole scope does not give way to one about a single IP.
        holds_whole_scope = held is not None and not held.report.narrowed
        if not (holds_whole_scope and report.narrowed):
            expires_at = inf if report.until_passed else now + REPEAT_S
            self._held[report.fault] = _Verdict(report, expires_at)
        return held is None

    def passed(self, fault: Fault) -> None:
        """Clear a fault, because a probe has passed."""
        self._held.pop(fault, None)
        self._heard.pop(fault, None)

    def forget_obsolete(self, world: World, scopes: Container[str]) -> bool:
        """Clear the probe failures for a network or Service that this node no longer serves; return whether there were any."""

        def is_obsolete(report: ProbeFailed) -> bool:
            service = None if report.service is None else world.services.get(report.service)
            is_served = service is not None and serves(world.me, service)
            lost_its_service = report.narrowed is not None and not is_served
            return report.fault.network not in scopes or lost_its_service

        obsolete = [fault for fault, verdict in self._held.items() if is_obsolete(verdict.report)]
        for fault in obsolete:
            self.passed(fault)
        return bool(obsolete)

    def failing(self, now: float) -> list[Fault]:
        """Return the unexpired faults that other nodes' probes have found in this node, for its health report."""
        self._held = {fault: verdict for fault, verdict in self._held.items() if verdict.expires_at > now}
        return [verdict.report.narrowed or fault for fault, verdict in self._held.items()]

    def wake_at(self) -> float | None:
        """Return when the next reported probe failure expires; None if none has a time limit."""
        expiries = [verdict.expires_at for verdict in self._held.values() if verdict.expires_at < inf]
        return min(expiries, default=None)
