"""Keeps what other nodes' probes have found out about this node. Pure.

A node cannot test from outside whether it forwards. So another speaker probes it (path.py), and reports each failure to it.
A report that this node accepts is a "verdict", and the node publishes the fault itself. Each fault is in one of three states:

    state   meaning                           next state
    clear   no report                         heard at a report
    heard   reports arrive, and move no IP    held at an accepted one; for Unreachable, only after HEARD_S of reports
    held    the fault is published            clear when a probe passes, or the node can no longer be probed like that

Any node's passing probe counts. An end of the reports does not, because their sender may have died.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from speaker.decide.health import Check, Fault
from speaker.decide.world import World
from speaker.health.forwarding_check.targets import serves
from speaker.health.reports.messages import ProbeFailed

REPEAT_S: Final = 5.0
"""A report is repeated within this time."""
HEARD_S: Final = 1.5
"""For how long reports of silence must arrive. After an outage the last ones come all at once, and are no longer true."""


class Verdicts:
    """The faults that other nodes' probes have found in this node."""

    def __init__(self) -> None:
        self._held: dict[Fault, ProbeFailed] = {}
        self._heard: dict[Fault, tuple[float, float]] = {}
        """When the first and the last of an unbroken series of reports arrived."""

    def failed(self, report: ProbeFailed, now: float, *, accepted: bool) -> bool:
        """Record another node's report of failing probes; return whether it raises a new fault.

        ForwardingChecker.accepts() decides whether it is `accepted`.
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
        holds_whole_scope = held is not None and not held.narrowed
        if not (holds_whole_scope and report.narrowed):
            self._held[report.fault] = report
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

        obsolete = [fault for fault, report in self._held.items() if is_obsolete(report)]
        for fault in obsolete:
            self.passed(fault)
        return bool(obsolete)

    def forget_forwarding(self) -> None:
        """Clear the NotForwarding faults, because no further check will come that could disprove them."""
        for fault in [fault for fault in self._held if fault.check is Check.NOT_FORWARDING]:
            self.passed(fault)

    def failing(self) -> list[Fault]:
        """Return the faults that other nodes' probes have found in this node, for its health report."""
        return [report.narrowed or fault for fault, report in self._held.items()]
