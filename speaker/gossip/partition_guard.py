"""The state machine that keeps a speaker which may be cut off from taking over other nodes' IPs.

A member that loses most of the cluster at once, or loses a member while it hears no other, is probably the isolated one
(memberlist/isolation.py). It keeps its IPs, because clients may still reach it.

    state       takeovers  left when
    CONNECTED   allowed    isolation begins
    CUT_OFF     held       the node has carrier, and reads its Node from the API server or most members are back
    REJOINING   held       the other members have had time to answer
    MINORITY    allowed    most members are back, or another one is lost

The return of all lost members ends every state. partition_monitor.py carries out the effects, and plan.py respects `isolation`.
docs/development/layer2.md says which other guards against a split brain apply when.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum, auto
from typing import Final, assert_never

import msgspec

RETRY_S = 1.0
"""The pause after a failed read of the Node."""
REJOIN_S: Final = 1.0
REJOIN_AFTER_OUTAGE_S: Final = 10.0
"""The wait if this node has seen the network fail: after a switch reboot, the other nodes' ports may come up later."""
UNRELATED_DEATH_S: Final = 30.0
"""The age from which a death is unrelated to a partition.

A member that died this long before an isolation was not lost with it. It may be switched off for good.
"""


class IsolationBegan(msgspec.Struct, frozen=True):
    """Event: `lost` out of `of` members, counting this one, were lost at once, which suggests a network partition."""

    lost: int
    of: int


class MemberLost(msgspec.Struct, frozen=True):
    """Another member failed; `alone` if it was the last."""

    alone: bool = False


class IsolationEnded(msgspec.Struct, frozen=True):
    """Most members are back; `all_back` if none is missing."""

    all_back: bool = False


class CarrierChanged(msgspec.Struct, frozen=True):
    """The network that clients and memberlist share lost or regained carrier."""

    carrier: bool


class NodeReadEnded(msgspec.Struct, frozen=True):
    """The read of this speaker's Node that started at `begun` has ended; `error` is empty on success."""

    begun: float
    error: str


Event = IsolationBegan | MemberLost | IsolationEnded | CarrierChanged | NodeReadEnded


class ReadNode(msgspec.Struct, frozen=True):
    """Read this speaker's Node now, then send a NodeReadEnded."""


class GuardState(Enum):
    """How far this speaker is in a suspected network partition. The module's docstring has the transitions."""

    CONNECTED = auto()
    CUT_OFF = auto()
    REJOINING = auto()
    MINORITY = auto()


class PartitionGuard:
    """The state machine that blocks takeovers during a suspected network partition.

    Call handle() for each event and tick() at wake_at().
    """

    def __init__(self) -> None:
        self.state = GuardState.CONNECTED
        self.carrier = True
        self._began = IsolationBegan(0, 0)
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
            f"{self._began.lost} of {self._began.of} speakers were lost at once, so this node may be partitioned; "
            f"it takes over IPs once {condition}"
        )

    def misses_members(self, died_at: Iterable[float]) -> bool:
        """Return whether a member that was lost in this partition is still dead, given the dead members' times of death."""
        return any(at > self._began_at - UNRELATED_DEATH_S for at in died_at)

    def handle(self, event: Event, now: float) -> list[ReadNode]:
        """Update the partition state for an event; return a request to read this speaker's Node if one is due."""
        match event:
            case IsolationBegan():
                self._begin(event, now)
            case MemberLost():
                self._lose(event, now)
            case IsolationEnded():
                self._majority_back = True
                if event.all_back or self.state is GuardState.MINORITY:
                    self.state = GuardState.CONNECTED
                    self._due_at = None
                self._rejoin(now)
            case CarrierChanged():
                self.carrier = event.carrier
                if event.carrier and self.state is GuardState.CUT_OFF:
                    self._due_at = now
                    if self._began.of <= 2:  # The API server may have died with the only other node.
                        self._rejoin(now)
            case NodeReadEnded():
                self._read_ended(event, now)
            case _:
                assert_never(event)
        return self.tick(now)

    def tick(self, now: float) -> list[ReadNode]:
        """End the wait for rejoining members, or request a read of this speaker's Node, if that is due."""
        due_at = self.wake_at()
        if due_at is None or now < due_at:
            return []
        self._due_at = None
        if self.state is GuardState.REJOINING:
            self.state = GuardState.CONNECTED if self._majority_back else GuardState.MINORITY
            return []
        self._reading = True
        return [ReadNode()]

    def wake_at(self) -> float | None:
        """Return when tick() is due next; None if only an event can change anything."""
        cannot_read = self._reading or not self.carrier
        if self.state is GuardState.CUT_OFF and cannot_read:
            return None
        return self._due_at

    def _lose(self, event: MemberLost, now: float) -> None:
        if event.alone and not self.active and not self.carrier:  # Of two members, only carrier shows which is cut off.
            self._begin(IsolationBegan(1, 2), now)
        elif self.active and not self._majority_back:
            self._cut_off(now)

    def _begin(self, event: IsolationBegan, now: float) -> None:
        self._began = event
        self._began_at = now
        self._majority_back = False
        self._saw_outage = not self.carrier
        self._cut_off(now)

    def _cut_off(self, now: float) -> None:
        self.state = GuardState.CUT_OFF
        self._lost_at = now
        self._error = ""
        self._due_at = now

    def _read_ended(self, event: NodeReadEnded, now: float) -> None:
        self._reading = False
        if self.state is not GuardState.CUT_OFF:
            return
        self._error = event.error
        if event.error:
            self._saw_outage = True
            self._due_at = now + RETRY_S
            return
        began_after_loss = event.begun >= self._lost_at  # An earlier read proves nothing about the network now.
        if began_after_loss and self.carrier:
            self._rejoin(now)
        else:
            self._due_at = now

    def _rejoin(self, now: float) -> None:
        if self.state is GuardState.CUT_OFF:
            wait_s = REJOIN_AFTER_OUTAGE_S if self._saw_outage else REJOIN_S
            self.state = GuardState.REJOINING
            self._due_at = now + wait_s
