"""Finds the IPs whose open connections this node can no longer serve. Pure.

Its kernel would go on claiming them, and their clients would wait for a timeout. So after a grace period, in case the alarm is
false, the node *disowns* them. Their hub then finds them nowhere, and resets them.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from typing import Final

from config.model import IPAddress
from speaker.decide.health import Check, NodeHealth
from speaker.decide.time_limits import FORWARD_TO_LOST_S
from speaker.decide.world import Cluster, World

_BLOCKING: Final = frozenset({Check.NOT_FORWARDING, Check.UNREACHABLE, Check.NO_CARRIER})


class OwnFaults:
    """Call disowned() after each change, and at `wake_at`."""

    def __init__(self) -> None:
        self.wake_at = math.inf
        self._broken_at = math.inf

    def disowned(self, world: World, ips: Collection[IPAddress], now: float, *, conntrack_full: bool) -> frozenset[IPAddress]:
        """Return which of the IPs to disown. A full conntrack table fails forwarding checks, but no open connection."""
        health = world.cluster.health.get(world.me, NodeHealth())
        blocking = _BLOCKING - {Check.NOT_FORWARDING} if conntrack_full else _BLOCKING
        # A check is `recovering` when it passes again, but its fault has not been cleared yet.
        faults = {fault for fault in health.faults if fault.check in blocking and not fault.recovering}
        versions = _without_router(health, world.cluster)
        self._broken_at = min(self._broken_at, now) if faults or versions else math.inf
        disowns_at = self._broken_at + FORWARD_TO_LOST_S
        self.wake_at = disowns_at if now < disowns_at else math.inf
        if now < disowns_at:
            return frozenset()
        return frozenset(ip for ip in ips if ip.version in versions or not faults.isdisjoint(health.faults_for(ip)))


def _without_router(own: NodeHealth, cluster: Cluster) -> set[int]:
    """Return the IP versions in which this node has lost both its BGP sessions and its gateway, while another node has one.

    It cannot reply to clients then. Either sign alone has harmless causes.
    """
    has_session = own.bgp or own.restart.had_all_sessions
    if own.steering_facts is None or has_session or not own.peers_down:
        return set()
    others = [health.steering_facts for health in cluster.health.values() if health.steering_facts is not None]
    return {version for version in own.steering_facts.unrouted if any(version not in facts.unrouted for facts in others)}
