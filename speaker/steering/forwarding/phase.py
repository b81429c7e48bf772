"""How far this speaker's forwarding has started.

    CHECKING -> PLANNING -> TAKING_OVER -> LOADING -> PROBING -> ACTIVE

A speaker skips TAKING_OVER if it inherits no rules, and PROBING if its links are proven. One that has a plan but
cannot forward is OFF, and begins again when it can.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum, auto
from typing import Final


class Phase(Enum):
    """The other speakers see a coarser form of it, `Steers`."""

    CHECKING = auto()
    """It is not known yet that nft, conntrack and kube-proxy work."""
    PLANNING = auto()
    """It waits for a decision about every Service, and changes no rule."""
    TAKING_OVER = auto()
    """The previous speaker's rules are in effect."""
    LOADING = auto()
    """Its rules have not been up to date yet, or nft keeps rejecting them."""
    PROBING = auto()
    """Its rules are loaded, except for a link that waits for its first steering probe."""
    ACTIVE = auto()
    OFF = auto()
    """It only follows who announces each IP."""

    @property
    def has_plan(self) -> bool:
        """Whether the speaker has decided about every Service once. From then on, it sees each move."""
        return self not in {Phase.CHECKING, Phase.PLANNING}

    @property
    def can_forward(self) -> bool:
        """Whether rules would work on this node."""
        return self not in {Phase.CHECKING, Phase.OFF}

    @property
    def follows_moves(self) -> bool:
        """Whether moves and messages change the rings."""
        return self.has_plan and self.can_forward

    @property
    def is_ready(self) -> bool:
        """Whether the node may get a share."""
        return self in {Phase.PROBING, Phase.ACTIVE}


class Event(Enum):
    """What ends a phase."""

    CAN_FORWARD = auto()
    CANNOT_FORWARD = auto()
    PLAN_COMPLETE = auto()
    NO_INHERITED_RULES = auto()
    """There were none, or they have been replaced."""
    RULES_AWAIT_PROBE = auto()
    RULES_COMPLETE = auto()
    UPDATES_FAIL = auto()


TRANSITIONS: Final[Mapping[Event, Mapping[Phase, Phase]]] = {
    Event.CAN_FORWARD: {Phase.CHECKING: Phase.PLANNING, Phase.OFF: Phase.TAKING_OVER},
    Event.PLAN_COMPLETE: {Phase.CHECKING: Phase.OFF, Phase.PLANNING: Phase.TAKING_OVER},
    Event.NO_INHERITED_RULES: {Phase.TAKING_OVER: Phase.LOADING},
    Event.RULES_AWAIT_PROBE: {Phase.LOADING: Phase.PROBING},
    Event.RULES_COMPLETE: {Phase.LOADING: Phase.ACTIVE, Phase.PROBING: Phase.ACTIVE},
    Event.UPDATES_FAIL: {Phase.PROBING: Phase.LOADING, Phase.ACTIVE: Phase.LOADING},
    Event.CANNOT_FORWARD: {
        Phase.PLANNING: Phase.CHECKING,
        Phase.TAKING_OVER: Phase.OFF,
        Phase.LOADING: Phase.OFF,
        Phase.PROBING: Phase.OFF,
        Phase.ACTIVE: Phase.OFF,
    },
}


def after(phase: Phase, event: Event) -> Phase:
    """Return the next phase. An event that does not apply changes nothing."""
    return TRANSITIONS[event].get(phase, phase)
