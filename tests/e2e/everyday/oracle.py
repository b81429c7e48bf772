"""What an event may cost a Service.

1. No new connection fails, unless a row of tests/allowed_losses.py applies.
2. A Service on a shared IP does no worse than on an IP of its own, while some node has Pods of all.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final

from tests import allowed_losses
from tests.allowed_losses import WHILE_IT_LASTS, AllowedLoss, Cause
from tests.e2e.everyday.client import INTERVAL_S, Request
from tests.e2e.everyday.setups import DNS, MAIL, Setup

PAUSE_S: Final = 1.5
SLACK_S: Final = 4.0
"""What a busy machine may add to an outage that is allowed. It excuses no other. bench/ measures exact times."""


class Event(StrEnum):
    DEPLOYMENT_UPDATE = "rolling update of a Deployment"
    DAEMON_SET_UPDATE = "rolling update of a DaemonSet"
    POD_CRASH = "crashed Pod"
    DRAIN = "drain"
    REBOOT = "reboot after a drain"
    RETURN = "end of maintenance"
    SHUTDOWN = "shutdown without a drain"
    SPEAKER_REPLACED = "replaced speaker"
    SPEAKER_KILLED = "killed speaker"
    PAUSE = "pause"
    POWER_CUT = "power cut"
    COLD_BOOT = "cold boot with a late kube-proxy"


@dataclass(frozen=True, slots=True)
class Cell:
    """An event in one set-up, with the default or the recommended install."""

    event: Event
    setup: Setup
    recommended: bool

    def causes(self) -> Iterator[Cause]:
        """Yield what the event does to the Service. Its node has the single Pod, and wins every layer 2 election."""
        event = self.event
        setup = self.setup
        if setup.workload == MAIL and event in {Event.POD_CRASH, Event.SHUTDOWN, Event.POWER_CUT, Event.COLD_BOOT}:
            yield Cause.NO_POD
        if setup.workload == DNS and event is Event.POD_CRASH:
            yield Cause.CRASHED_POD
        if setup.workload != MAIL and event in {Event.REBOOT, Event.SHUTDOWN}:
            yield Cause.STOPPED_POD
        if setup.needs_one_node:
            if setup.is_shared and event in {Event.DAEMON_SET_UPDATE, Event.POD_CRASH}:
                yield Cause.NO_COMMON_NODE
            if event in {Event.SPEAKER_REPLACED, Event.SPEAKER_KILLED}:
                yield Cause.ONLY_SPEAKER_RESTARTS
            if event is Event.SHUTDOWN:
                yield Cause.ONLY_NODE_SHUTS_DOWN
        if event is Event.PAUSE:
            yield Cause.PAUSE
        if event is Event.POWER_CUT:
            yield Cause.DEAD_NODE
            yield Cause.DEAD_POD


@dataclass(frozen=True, slots=True)
class Outage:
    """The requests to one Service that failed during an event, oldest first."""

    event_began_at: float
    requests: int
    failed: Sequence[Request]

    @property
    def length_s(self) -> float:
        """From the first failure to the last, even if other requests succeeded in between."""
        if not self.failed:
            return 0
        return self.failed[-1].started_at - self.failed[0].started_at + INTERVAL_S

    def __str__(self) -> str:
        after_s = self.failed[0].started_at - self.event_began_at
        kinds = {f"{request.transport}{6 if ':' in request.ip else 4}" for request in self.failed}
        outcomes = {request.outcome for request in self.failed}
        details = ", ".join([*sorted(kinds), *sorted(outcomes)])
        return f"{len(self.failed)} of {self.requests} failed, for {self.length_s:.1f} s from {after_s:.1f} s ({details})"


def _exceptions(cell: Cell) -> list[AllowedLoss]:
    traffic = allowed_losses.Cell(cell.setup.mode, cell.setup.policy, cell.recommended)
    rows = [row for cause in cell.causes() for row in allowed_losses.exceptions(cause, traffic)]
    if cell.event is Event.PAUSE:  # Only of this cause is it known how long it lasts.
        return [replace(row, limit_s=PAUSE_S) for row in rows]
    return rows


def must_recover(cell: Cell) -> bool:
    """Return whether a Service must answer again by the end of an event."""
    node_stays_off = cell.event in {Event.SHUTDOWN, Event.POWER_CUT}
    if not node_stays_off:
        return True
    return all(row.limit_s != WHILE_IT_LASTS for row in _exceptions(cell))


def objection(cell: Cell, outage: Outage, unshared: Outage) -> str | None:
    """Return why an outage is not allowed. `unshared` is that of the same Service on an IP of its own."""
    if not outage.failed:
        return None
    exceptions = _exceptions(cell)
    if not exceptions:
        return "no exception applies"
    widest = max(exceptions, key=lambda row: row.limit_s)
    if widest.limit_s == WHILE_IT_LASTS:
        return None
    if outage.length_s > widest.limit_s + SLACK_S:
        return f"'{widest.name}' allows {widest.limit_s:g} s"
    if outage.length_s > unshared.length_s + SLACK_S:
        return f"an IP of its own lost {unshared.length_s:.1f} s"
    return None
