"""The start of connection forwarding: its phases, and what the previous speaker has left in the kernel.

    CHECKING -> PLANNING -> TAKING_OVER -> LOADING -> ACTIVE

Example: a speaker is restarted while its node forwards connections. The old speaker's rules stay in the kernel and keep
working. The new speaker checks that it can use nftables, runs all elections, and asks the other speakers who has connections.
Only then does it replace those rules.

A speaker skips TAKING_OVER if it inherits no rules. One that has run its elections but cannot forward is OFF, and resumes
at TAKING_OVER when it can.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from config.model import IPAddress
from speaker.steering.forwarding.model.next_hops import Hop


class ForwardingPhase(Enum):
    """The start-up phase of connection forwarding.

    The speaker's health report gives the other speakers a coarser form of it.
    """

    CHECKING = auto()
    """It is not known yet that nft, conntrack, the tunnel and kube-proxy work."""
    PLANNING = auto()
    """The speaker waits for every Service's first election, and changes no rule."""
    TAKING_OVER = auto()
    """The previous speaker's rules are in effect."""
    LOADING = auto()
    """The speaker's own rules have not been up to date yet, or nft keeps rejecting them."""
    ACTIVE = auto()
    """The start is complete."""
    OFF = auto()
    """The node cannot forward. The speaker only tracks who announces each IP."""

    @property
    def has_plan(self) -> bool:
        """Whether the speaker has run every Service's election once. From then on, it sees each move of an IP."""
        return self not in {ForwardingPhase.CHECKING, ForwardingPhase.PLANNING}

    @property
    def can_forward(self) -> bool:
        """Whether forwarding rules would work on this node: nft, conntrack, the tunnel and kube-proxy have passed."""
        return self not in {ForwardingPhase.CHECKING, ForwardingPhase.OFF}

    @property
    def follows_moves(self) -> bool:
        """Whether forwarding has started far enough to track IP moves and other speakers' messages."""
        return self.has_plan and self.can_forward

    @property
    def is_ready(self) -> bool:
        """Whether forwarding has started far enough for this node to take a share of an IP's connections."""
        return self is ForwardingPhase.ACTIVE


class PhaseEvent(Enum):
    """An event that moves forwarding from one start-up phase to another."""

    CAN_FORWARD = auto()
    CANNOT_FORWARD = auto()
    PLAN_COMPLETE = auto()
    """Every Service has had its first election."""
    NO_INHERITED_RULES = auto()
    """The previous speaker left no rules, or they have been replaced."""
    RULES_COMPLETE = auto()
    UPDATES_FAIL = auto()
    """nft keeps rejecting the rules."""


TRANSITIONS: Final[Mapping[PhaseEvent, Mapping[ForwardingPhase, ForwardingPhase]]] = {
    PhaseEvent.CAN_FORWARD: {
        ForwardingPhase.CHECKING: ForwardingPhase.PLANNING,
        ForwardingPhase.OFF: ForwardingPhase.TAKING_OVER,
    },
    PhaseEvent.PLAN_COMPLETE: {
        ForwardingPhase.CHECKING: ForwardingPhase.OFF,
        ForwardingPhase.PLANNING: ForwardingPhase.TAKING_OVER,
    },
    PhaseEvent.NO_INHERITED_RULES: {ForwardingPhase.TAKING_OVER: ForwardingPhase.LOADING},
    PhaseEvent.RULES_COMPLETE: {ForwardingPhase.LOADING: ForwardingPhase.ACTIVE},
    PhaseEvent.UPDATES_FAIL: {ForwardingPhase.ACTIVE: ForwardingPhase.LOADING},
    PhaseEvent.CANNOT_FORWARD: {
        ForwardingPhase.PLANNING: ForwardingPhase.CHECKING,
        ForwardingPhase.TAKING_OVER: ForwardingPhase.OFF,
        ForwardingPhase.LOADING: ForwardingPhase.OFF,
        ForwardingPhase.ACTIVE: ForwardingPhase.OFF,
    },
}
"""For each event, the phases that it ends, each with the phase that follows. In any other phase it changes nothing."""


@dataclass(slots=True)
class InheritedState:
    """The forwarding rules and connections that were in the kernel when this speaker started."""

    in_rules: frozenset[IPAddress | Hop] = frozenset()
    """Every address that occurs in the inherited rules; empty once those rules are replaced.

    A rule that forwards an external IP to another node contributes the IP, and that node's Hop.
    """
    with_connections: frozenset[IPAddress] | None = None
    """The external IPs with connections in conntrack that no ring accounts for yet; None until conntrack has been read.

    Such connections may all come from the node's own Pods, which need no forwarding. So this node drains them only if there
    is a sign that outside clients came here: inherited rules, direct server return, or another speaker's query.
    """

    def may_have_connections(self, address: IPAddress) -> bool:
        """Return whether this node may have connections to an IP from before the start."""
        if self.with_connections is None:
            return True
        return address in self.in_rules or address in self.with_connections

    def forget_connections_to(self, addresses: Iterable[IPAddress]) -> None:
        """Take these IPs out of `with_connections`, because their rings now account for the connections."""
        if self.with_connections:
            self.with_connections = self.with_connections.difference(addresses)
