"""Decides whether this node's link keeps failing.

A node that is cut off cannot know whether all others are too, as in a switch reboot. So it counts only the outages that another
speaker reports when it returns. That speaker is a "witness": it declared the node dead while its own network worked.

    state       meaning                        next state
    STEADY      no recent outage               WARNED after an outage
    WARNED      one outage, which is no flap   FLAPPING at the next; STEADY after WINDOW_S
    FLAPPING    the node ranks last            WARNED once the link has lasted longer than before the last outage

The usual hold-down follows (damping.py). So a link that fails at regular intervals causes two failovers. A warned node does not
wait for the report of its next outage: it must rank last already when it returns, or it would take its IPs back for a moment.

Of two nodes, each loses the other. Only lost carrier then shows whose fault it is.
"""

from __future__ import annotations

import math
from enum import Enum, auto
from typing import Final

from config.model import NodeName
from speaker.decide.promises import ANSWER_S
from speaker.health.messages import WasLost

WINDOW_S: Final = 60.0
"""An outage that begins within this time after another one is a flap."""


class Witness:
    """The members that this speaker has lost while its own network worked."""

    def __init__(self) -> None:
        self._lost_at: dict[NodeName, float] = {}
        """When each missing member was declared dead."""
        self._to_tell: dict[NodeName, bool] = {}
        """The members to tell when they return, and whether most members stayed when each was lost."""

    def lost(self, node: NodeName, now: float, *, remaining: int) -> None:
        """Record a death. `remaining` counts the members after it, including this one."""
        self._lost_at[node] = now
        lost_lately = sum(now - at < WINDOW_S for at in self._lost_at.values())
        has_majority = remaining > lost_lately
        if not has_majority:
            self.tell_nobody()
        if has_majority or lost_lately == 1:
            self._to_tell[node] = has_majority

    def tell_nobody(self) -> None:
        """Report none of the deaths so far, because this node may be the one that is cut off.

        They still count, or the last member that it loses would seem to be the only other one.
        """
        self._to_tell.clear()

    def returned(self, node: NodeName, now: float) -> WasLost | None:
        """Return what to tell a member that has joined."""
        lost_at = self._lost_at.pop(node, now)
        if node not in self._to_tell:
            return None
        had_majority = self._to_tell.pop(node)
        return WasLost(now - lost_at, confirmed=had_majority)


class State(Enum):
    """See the table above."""

    STEADY = auto()
    WARNED = auto()
    FLAPPING = auto()


class Flaps:
    """Counts outages. Call update() after each one, and again at `wake_at`."""

    def __init__(self, started_at: float) -> None:
        self.state = State.STEADY
        self.wake_at: float | None = None
        self._started_at = started_at
        self._returned_at = -math.inf
        self._flapping_until = -math.inf

    def outage_ended(self, began_at: float, now: float) -> None:
        """Count an outage, unless another witness has reported it, or it was that of an earlier speaker."""
        if began_at <= max(self._started_at, self._returned_at):
            return
        lasted_s = began_at - self._returned_at
        if lasted_s < WINDOW_S:
            self._flapping_until = max(self._flapping_until, now + lasted_s)
        self._returned_at = now

    def update(self, now: float, *, heard_at: float = math.inf, silence_is_own: bool = False) -> None:
        """Follow the time.

        `heard_at` is when a packet last came from another speaker. `silence_is_own` says that this node may take a silence
        for its own outage.
        """
        steady_at = self._returned_at + WINDOW_S
        cut_off_at = heard_at + ANSWER_S
        is_cut_off_again = silence_is_own and cut_off_at <= min(now, steady_at)
        look_again_at = cut_off_at if now < cut_off_at else now + ANSWER_S
        if now < self._flapping_until:
            self.state = State.FLAPPING
            self.wake_at = self._flapping_until
        elif is_cut_off_again and self.state is not State.STEADY:
            self.state = State.FLAPPING
            self.wake_at = look_again_at
        elif now < steady_at:
            self.state = State.WARNED
            self.wake_at = min(look_again_at, steady_at)
        else:
            self.state = State.STEADY
            self.wake_at = None
