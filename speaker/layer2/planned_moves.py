"""Hands an IP over to another node without a gap: this node keeps replying until the new owner has announced it.

In a planned move (speaker shutdown, label or configuration change, return of a preferred node) the old owner can still reply
and forward. A client that gets no reply waits a second before it retries, while two replies do no harm. So the old owner
replies until it receives the successor's announcement, or until a timeout. ownership.py drives this state machine, which does
not decide ownership and ignores IPs without a successor.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from enum import StrEnum

import msgspec

from config.model import IPAddress, NodeName
from speaker.decide.time_limits import PLANNED_MOVE_WAIT_S

WAIT_S = 1.0
"""How long a successor may take to announce its first address, or the next one."""
MAX_WAIT_S = PLANNED_MOVE_WAIT_S
"""The longest wait for all addresses given to one successor at once, however many."""
EARLY_ANNOUNCEMENT_S = 1.0
"""An announcement this shortly before the planned move starts came from the successor, which learned of the move first."""


class Cause(StrEnum):
    """Why this node stops replying for an IP."""

    SUCCESSOR_HEARD = "successorHeard"
    SUCCESSOR_SILENT = "successorSilent"


class Release(msgspec.Struct, frozen=True):
    """Effect: stop replying for an IP. `waited_s` is how long the successor took; 0 if it announced first."""

    address: IPAddress
    to: NodeName
    cause: Cause
    waited_s: float


class _PendingMove(msgspec.Struct, frozen=True):
    to: NodeName
    at: float
    patient: bool


class PlannedMoves:
    """The state machine that keeps replying for an IP until its new owner has announced it.

    Call tick() at wake_at(). Times are seconds on a monotonic clock.
    """

    def __init__(self) -> None:
        self._pending: dict[IPAddress, _PendingMove] = {}
        self._progress: dict[NodeName, float] = {}  # When each successor last announced an IP that it takes over.
        # Heard before a planned move: when, and by whom.
        self._announcements: dict[IPAddress, tuple[float, NodeName | None]] = {}

    def __contains__(self, address: object) -> bool:
        return address in self._pending

    def __len__(self) -> int:
        return len(self._pending)

    @property
    def successors(self) -> Mapping[IPAddress, NodeName]:
        """The new owner of each IP that is moving away from this node."""
        return {address: pending.to for address, pending in self._pending.items()}

    def begin(self, successors: Mapping[IPAddress, NodeName], now: float, patient: Container[IPAddress] = ()) -> list[Release]:
        """Start waiting for other nodes to announce these IPs; return those for which they have just done so.

        The `patient` IPs still work here, so they can wait longer.
        """
        released = []
        for address, to in successors.items():
            known = self._pending.get(address)
            if known is None or known.to != to:
                self._pending[address] = _PendingMove(to, now, address in patient)
            announced_at, announcer = self._announcements.get(address, (float("-inf"), None))
            just_announced = now - announced_at <= EARLY_ANNOUNCEMENT_S
            may_be_successor = announcer in {to, None}
            if just_announced and may_be_successor:
                released.append(self._release(address, Cause.SUCCESSOR_HEARD, now))
        return released

    def cancel(self, addresses: Iterable[IPAddress]) -> None:
        """Stop waiting for other nodes to announce these IPs, because this node keeps them or nobody takes them."""
        for address in addresses:
            self._pending.pop(address, None)
            self._announcements.pop(address, None)

    def announced(self, address: IPAddress, now: float, by: NodeName | None = None) -> list[Release]:
        """Record another host's announcement, which ends the IP's planned move. `by` is its node, None if unknown."""
        if address in self._pending:
            return [self._release(address, Cause.SUCCESSOR_HEARD, now)]
        self._announcements[address] = (now, by)
        return []

    def tick(self, now: float) -> list[Release]:
        """Return the IPs to stop replying for, because their new owner has not announced them in time."""
        late = [address for address, pending in self._pending.items() if now >= self._deadline(pending)]
        released = [self._release(address, Cause.SUCCESSOR_SILENT, now) for address in late]
        expired = [address for address, (at, _) in self._announcements.items() if now - at > EARLY_ANNOUNCEMENT_S]
        for address in expired:
            del self._announcements[address]
        if not self._pending:
            self._progress.clear()
        return released

    def wake_at(self) -> float | None:
        """When tick() is due next; None if no planned move is in progress."""
        return min(map(self._deadline, self._pending.values()), default=None)

    def _deadline(self, pending: _PendingMove) -> float:
        latest = pending.at + MAX_WAIT_S
        if pending.patient:
            return latest
        # A successor with many IPs announces them one after another, so each of its announcements extends the wait.
        progress_at = self._progress.get(pending.to, pending.at)
        waiting_since = max(pending.at, progress_at)
        return min(waiting_since + WAIT_S, latest)

    def _release(self, address: IPAddress, cause: Cause, now: float) -> Release:
        pending = self._pending.pop(address)
        self._announcements.pop(address, None)
        if cause is Cause.SUCCESSOR_HEARD:
            self._progress[pending.to] = now
        return Release(address, pending.to, cause, now - pending.at)
