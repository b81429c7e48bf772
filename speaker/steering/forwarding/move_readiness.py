"""Checks whether the connections to this node's IPs would survive a move to the next node in the election.

Example: node b would take over this node's 192.0.2.10, but runs MetalLB's speaker, and so has no tunnel. No packet can then be
forwarded between the two. The speaker reports that, and asks for slow failure detection, because even a false alarm would
break connections. why_move_breaks() is the check, and MoveReadiness repeats it for whatever has changed.
"""

from __future__ import annotations

from collections.abc import Iterable

from config.model import ServiceKey
from speaker.decide.plan import Decision, Plan
from speaker.decide.world import World
from speaker.steering.forwarding.tunnel.state import PORT, TunnelState


def why_move_breaks(decision: Decision, tunnel: TunnelState) -> str:
    """Return why the connections to a Service that this node announces would not survive its move; empty if they would."""
    if decision.announce is None or len(decision.ranking) <= 1:
        return ""
    runner_up = decision.ranking[1]  # The ranking lists the election's candidates, best first.
    if runner_up in tunnel.open_to:
        return ""
    return (
        f"{runner_up} would take {decision.announce.addresses[0]} over, but does not answer through the tunnel; "
        f"it needs a speaker with traffic steering, and UDP port {PORT} open"
    )


class MoveReadiness:
    """A cache of the reasons why connections to this node's IPs would not survive a move.

    Call decided() after each change, and update() before reading `first_problem`.
    """

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._by_service: dict[ServiceKey, str] = {}
        """The reason for each Service that has one."""
        self._stale: dict[ServiceKey, None] = {}
        """The Services to recheck, as an ordered set."""
        self._inputs: tuple[object, ...] = ()
        """The members and the reached nodes at the last update. If either changes, all Services are rechecked."""

    @property
    def first_problem(self) -> str:
        """Why the connections to one of this node's IPs would not survive its move; empty if they would."""
        return next(iter(self._by_service.values()), "")

    def decided(self, services: Iterable[ServiceKey]) -> None:
        """Mark these Services for a recheck, because their election results have changed."""
        self._stale.update(dict.fromkeys(services))

    def update(self, world: World, tunnel: TunnelState) -> None:
        """Recheck, for each Service that may have changed, whether its connections would survive a move to the next node."""
        inputs = (world.cluster.members, tunnel.open_to)
        if inputs != self._inputs:
            self._by_service = {}
            self._stale = dict.fromkeys(self._plan.decisions)
        self._inputs = inputs
        stale = self._stale
        self._stale = {}
        for key in stale:
            decision = self._plan.decisions.get(key)
            reason = "" if decision is None else why_move_breaks(decision, tunnel)
            if reason:
                self._by_service[key] = reason
            else:
                self._by_service.pop(key, None)
