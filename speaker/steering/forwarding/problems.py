"""Says whether connection forwarding works on this node, and if not, why. It only reads the state of the other parts.

Forwarding needs three things, and each can fail:

    rules       kube-proxy and the kernel support the rules, and nft accepts their updates
    tunnel      it is set up, and other nodes answer through it (tunnel/)
    next node   the tunnel reaches the node that would take an IP over (move_readiness.py)

Each caller has a question of its own. A reason is a text for the operator, and is empty if all is well.

    method               who asks              in order to
    to_report()          log, Events, /status  tell the operator of a known fault
    false_alarm_risk()   memberlist            detect failures slowly, while a needless failover could break connections
    unsupported()        runner.py             turn forwarding off
    untested()           /status               say which nodes have yet to answer
    is_starting()        BGP                   hold a route back until the first rules, if they can be expected
    rules_pending()      the readiness probe   pause a rolling update of the speakers
"""

from __future__ import annotations

from dataclasses import dataclass

from config.text import join_limited
from speaker.steering.forwarding.loading.loader import Loader
from speaker.steering.forwarding.machine.state import ForwardingState
from speaker.steering.forwarding.routing.move_readiness import MoveReadiness
from speaker.steering.forwarding.tunnel.runner import Tunnel
from speaker.steering.rule_loading.environment import Environment


@dataclass(frozen=True, slots=True)
class ForwardingProblems:
    """A live view of what keeps this node from forwarding. `environment` has the start-up checks and kube-proxy's state."""

    state: ForwardingState
    environment: Environment
    loader: Loader
    tunnel: Tunnel
    move_readiness: MoveReadiness

    # Faults

    def to_report(self) -> str:
        """Return a known reason why connections would not survive a move of an IP."""
        if problem := self._nftables_problem() or self.environment.proxy.problem or self.tunnel.state.problem:
            return problem
        return "" if self.untested() else self.move_readiness.first_problem  # The next node may yet answer.

    def false_alarm_risk(self) -> str:
        """Return why a needless failover could break connections. Unlike in to_report(), a mere doubt counts."""
        return self.to_report() or self.move_readiness.first_problem

    def unsupported(self) -> str:
        """Return why kube-proxy, the kernel or the network rules forwarding out. A failed update does not: it is retried."""
        tunnel = self.tunnel.state
        return self.environment.proxy.problem or self.loader.obstacle or (tunnel.problem if tunnel.is_off else "")

    def _nftables_problem(self) -> str:
        """Return why the kernel cannot run the rules at all, or else why their updates fail."""
        return self.loader.obstacle or self.loader.problem

    # Waiting, which is no fault

    def untested(self) -> str:
        """Return which speakers have yet to answer through the tunnel."""
        world = self.state.world
        awaited = self.tunnel.state.awaited(world.me, world.cluster)
        return f"no answer through the tunnel yet from {join_limited(awaited, 4)}" if awaited else ""

    def is_starting(self) -> bool:
        """Return whether this node has no forwarding rules yet, but should have them soon."""
        if not self.environment.checks.done.is_set():  # The start-up checks are still running.
            return True
        has_rules = self.state.phase.is_ready or bool(self.state.inherited.in_rules)
        if has_rules:
            return False
        proxy = self.environment.proxy
        proxy_is_unfit = bool(proxy.problem) and not proxy.is_starting  # After a reboot, kube-proxy may only be late.
        expects_no_rules = proxy_is_unfit or bool(self._nftables_problem() or self.tunnel.state.problem)
        return not expects_no_rules

    def rules_pending(self) -> str:
        """Return why a rolling update must not stop the next speaker yet.

        Until this node has loaded its rules, it may keep packets that it should forward. Other nodes make up for that by
        visiting it last, which works for only one such node at a time.
        """
        phase = self.state.phase
        is_loading = phase.can_forward and not phase.is_ready
        is_in_use = self.state.inherited.in_rules or self.state.placement.rings  # Else no IP needs rules.
        return "loading the rules of traffic steering" if is_loading and is_in_use else ""
