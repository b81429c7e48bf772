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
    steers()             the other speakers    give shares only to a node that is READY
    untested()           /status               say which nodes have yet to answer
    is_starting()        BGP                   hold a route back until the first rules, if they can be expected
    rules_pending()      the readiness probe   pause a rolling update of the speakers
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from config.text import join_limited
from speaker.decide.health import Steers
from speaker.decide.world import World
from speaker.steering.forwarding.lap.tables import LapTables
from speaker.steering.forwarding.move_readiness import MoveReadiness
from speaker.steering.forwarding.tunnel.runner import Tunnel
from speaker.steering.rule_loading.environment import Environment


@dataclass(frozen=True, slots=True)
class ForwardingProblems:
    """A live view of what keeps this node from forwarding. `environment` has the start-up checks and kube-proxy's state."""

    world: Callable[[], World]
    environment: Environment
    tables: LapTables
    tunnel: Tunnel
    move_readiness: MoveReadiness

    # Faults

    def to_report(self) -> str:
        """Return a known reason why connections would not survive a move of an IP."""
        if (
            problem := self.tunnel.error
            or self.tables.job.problem
            or self.environment.proxy.problem
            or self.tunnel.state.problem
        ):
            return problem
        return "" if self.untested() else self.move_readiness.first_problem  # The next node may yet answer.

    def false_alarm_risk(self) -> str:
        """Return why a needless failover could break connections. Unlike in to_report(), a mere doubt counts."""
        return self.to_report() or self.move_readiness.first_problem

    def unsupported(self) -> str:
        """Return why kube-proxy, the kernel or the network rules forwarding out. A failed update does not: it is retried."""
        tunnel = self.tunnel.state
        return self.environment.proxy.problem or (tunnel.problem if tunnel.is_off else "")

    # Waiting, which is no fault

    def untested(self) -> str:
        """Return which speakers have yet to answer through the tunnel."""
        world = self.world()
        awaited = self.tunnel.state.awaited(world.me, world.cluster)
        return f"no answer through the tunnel yet from {join_limited(awaited, 4)}" if awaited else ""

    def is_starting(self) -> bool:
        """Return whether this node has no forwarding rules yet, but should have them soon."""
        if not self.environment.checks.done.is_set():  # The start-up checks are still running.
            return True
        if self._has_own_rules() or self.tables.is_inherited:
            return False
        proxy = self.environment.proxy
        proxy_is_unfit = bool(proxy.problem) and not proxy.is_starting  # After a reboot, kube-proxy may only be late.
        return not (proxy_is_unfit or self.tables.job.problem or self.tunnel.state.problem)

    def rules_pending(self) -> str:
        """Return why a rolling update must not stop the next speaker yet: its IPs would have to wait for this node's rules."""
        is_loading = not self.unsupported() and not self._has_own_rules() and not self.tables.job.problem
        return "loading the rules of traffic steering" if is_loading else ""

    def steers(self) -> Steers:
        """Return what to tell the other speakers. It stays LOADING while no node has answered a test, and one should."""
        if self.unsupported():
            return Steers.NO
        tunnel = self.tunnel.state
        is_unproven = not tunnel.open_to and self.untested()
        has_problem = tunnel.problem or self.tables.job.problem
        return Steers.READY if self._has_own_rules() and not has_problem and not is_unproven else Steers.LOADING

    def _has_own_rules(self) -> bool:
        return self.tables.loaded is not None and not self.tables.loaded.only_answers
