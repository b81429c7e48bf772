"""The state machine that keeps a speaker which may be cut off from taking over other nodes' IPs.

A member that loses most of the cluster at once, or loses a member while it hears no other, is probably the isolated one
(memberlist/isolation.py). It keeps its IPs, because clients may still reach it.

    state       takeovers  left when
    CONNECTED   allowed    isolation begins
    CUT_OFF     held       the node has carrier, and reads its Node from the API server or most members are back
    REJOINING   held       the other members have had time to answer
    MINORITY    allowed    most members are back, or another one is lost

The return of all lost members ends every state. partition_monitor.py does the I/O; decide/admission.py obeys `isolation`.
docs/development/layer2.md says which other guards against a split brain apply when.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum, auto
from typing import Final

RETRY_S = 1.0
"""The pause after a failed read of the Node."""
REJOIN_S: Final = 1.0
REJOIN_AFTER_OUTAGE_S: Final = 10.0
"""How long REJOINING lasts if this node saw the network fail: after a switch reboot, other ports may come up later."""
UNRELATED_DEATH_S: Final = 30.0
"""A member that died this long before an isolation was not lost in that partition. It may be switched off for good."""


class GuardState(Enum):
    """How far this speaker is in a suspected network partition. The module's docstring has the transitions."""

    CONNECTED = auto()
    CUT_OFF = auto()
    REJOINING = auto()
    MINORITY = auto()


class PartitionGuard:
    """The state machine that blocks takeovers during a suspected network partition.

    Call tick() after each input, and at wake_at().
    """

    def __init__(self) -> None:
        self.state = GuardState.CONNECTED
        self.carrier = True
        self._lost_count = 0
        self._member_count = 0
        self._began_at = 0.0
        self._majority_back = False
        self._saw_outage = False
        self._lost_at = 0.0
        self._error = ""
        self._reading = False
        self._due_at: float | None = None
        """When to read the Node while CUT_OFF, or to stop REJOINING."""

    @property
    def active(self) -> bool:
        """Whether this speaker suspects that it is partitioned."""
        return self.state is not GuardState.CONNECTED

    @property
    def isolation(self) -> str:
        """Why no IP may be taken over; empty if takeovers are allowed."""
        if self.state in {GuardState.CONNECTED, GuardState.MINORITY}:
            return ""
        if self.state is GuardState.REJOINING:
            condition = "it has tried to rejoin them"
        elif self.carrier:
            waiting = f"last error: {self._error}" if self._error else "no response yet"
            condition = f"it can read its Node from the API server ({waiting})"
        else:
            condition = "it has carrier again"
        return (
            f"{self._lost_count} of {self._member_count} speakers were lost at once, so this node may be partitioned; "
            f"it takes over IPs once {condition}"
        )

    def misses_members(self, died_at: Iterable[float]) -> bool:
        """Return whether a member that was lost in this partition is still dead, given the dead members' times of death."""
        return any(at > self._began_at - UNRELATED_DEATH_S for at in died_at)

    def tick(self, now: float) -> bool:
        """End the wait for rejoining members if that is due. Return whether to read the Node now, and call read_ended()."""
        due_at = self.wake_at()
        if due_at is None or now < due_at:
            return False
        self._due_at = None
        if self.state is GuardState.REJOINING:
            self.state = GuardState.CONNECTED if self._majority_back else GuardState.MINORITY
            return False
        self._reading = True
        return True

    def wake_at(self) -> float | None:
        """Return when tick() is due next; None if only an event can change anything."""
        cannot_read = self._reading or not self.carrier
        if self.state is GuardState.CUT_OFF and cannot_read:
            return None
        return self._due_at

    def member_lost(self, now: float, *, alone: bool = False) -> None:
        """Record that another member has failed; `alone` if it was the last."""
        if alone and not self.active and not self.carrier:  # Of two members, only carrier shows which is cut off.
            self.isolation_began(1, 2, now)
        elif self.active and not self._majority_back:
            self._cut_off(now)

    def isolation_began(self, lost: int, of: int, now: float) -> None:
        """Record that `lost` out of `of` members, counting this one, were lost at once, which suggests a network partition."""
        self._lost_count = lost
        self._member_count = of
        self._began_at = now
        self._majority_back = False
        self._saw_outage = not self.carrier
        self._cut_off(now)

    def isolation_ended(self, now: float, *, all_back: bool = False) -> None:
        """Record that most members are back; `all_back` if none is missing."""
        self._majority_back = True
        if all_back or self.state is GuardState.MINORITY:
            self.state = GuardState.CONNECTED
            self._due_at = None
        self._rejoin(now)

    def carrier_changed(self, now: float, *, carrier: bool) -> None:
        """Record that the network which clients and memberlist share has lost or regained carrier."""
        self.carrier = carrier
        if carrier and self.state is GuardState.CUT_OFF:
            self._due_at = now
            if self._member_count <= 2:  # The API server may have died with the only other node.
                self._rejoin(now)

    def read_ended(self, begun: float, error: str, now: float) -> None:
        """Record the end of the read of this speaker's Node that started at `begun`; `error` is empty on success."""
        self._reading = False
        if self.state is not GuardState.CUT_OFF:
            return
        self._error = error
        if error:
            self._saw_outage = True
            self._due_at = now + RETRY_S
            return
        began_after_loss = begun >= self._lost_at  # An earlier read proves nothing about the network now.
        if began_after_loss and self.carrier:
            self._rejoin(now)
        else:
            self._due_at = now

    def _cut_off(self, now: float) -> None:
        self.state = GuardState.CUT_OFF
        self._lost_at = now
        self._error = ""
        self._due_at = now

    def _rejoin(self, now: float) -> None:
        if self.state is GuardState.CUT_OFF:
            wait_s = REJOIN_AFTER_OUTAGE_S if self._saw_outage else REJOIN_S
            self.state = GuardState.REJOINING
            self._due_at = now + wait_s
