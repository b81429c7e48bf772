"""Direct server return: keeps a node's share of new connections unchanged while the node cannot update its rules.

Moving a share needs new rules on both nodes. Example: node c's speaker restarts just as c gets a second Pod. If the other
nodes sent c more buckets now, c's old rules would not forward those buckets' open connections, and c would reset them.
So a node's share is frozen in two cases:

* Its speaker is down, or has yet to load its rules.
* It rejoins after it was declared dead. Its speaker may have noticed nothing, as in a paused virtual machine, so the other
  nodes must first tell it which connections they accepted in its place.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache

import msgspec

from config.model import NodeName
from speaker.decide import peer_table
from speaker.decide.buckets import BucketSet
from speaker.decide.direct_return import Shares
from speaker.decide.health import Health, Steers
from speaker.decide.world import Cluster, World
from speaker.steering.forwarding.model.draining import POLL_INTERVAL_S
from speaker.steering.forwarding.model.pending_queries import RESEND_S
from speaker.steering.forwarding.model.rings import Rings


class FrozenShares(msgspec.Struct, frozen=True):
    """The `nodes` whose share must not change yet, because they cannot update their forwarding rules.

    `away` is the subset that has no speaker at all, which may last for minutes.
    """

    nodes: frozenset[NodeName] = frozenset()
    away: frozenset[NodeName] = frozenset()

    def assignment(self, shares: Shares, rings: Rings) -> dict[NodeName, BucketSet]:
        """Return the buckets to assign to each node now. A bucket that is missing from the result stays with its server.

        Frozen nodes neither gain nor lose buckets, as long as another node can serve.
        """
        frozen = self.nodes & shares.weights.keys()
        if not frozen:
            return dict(shares.assignment)
        unfrozen_weights = {node: weight for node, weight in shares.weights.items() if node not in frozen}
        if not unfrozen_weights:
            # Only frozen nodes can serve, and new connections must not wait minutes for a speaker that is away.
            # A node whose speaker is running will have its rules in moments, so its buckets still wait.
            return {node: buckets for node, buckets in shares.assignment.items() if node in self.away}
        # Divide all buckets among the other nodes, but leave out those that a frozen node holds now.
        held_by_frozen = BucketSet.union(map(rings.held_by, frozen))
        return {node: buckets - held_by_frozen for node, buckets in shares.among(unfrozen_weights).items()}


def frozen_shares_in(world: World, coming_back: Iterable[NodeName]) -> FrozenShares:
    """Return the other nodes whose share is frozen: those whose speaker restarts, and those `coming_back` to memberlist."""
    restarting = _restarting(world.cluster, world.me)
    return FrozenShares(restarting.nodes.union(coming_back), restarting.away)


@lru_cache(maxsize=2)  # A Cluster is compared by identity.
def _restarting(cluster: Cluster, me: NodeName) -> FrozenShares:
    phases = {node: peer_table.phase(health) for node, health in cluster.health.items() if node != me}
    return FrozenShares(
        nodes=frozenset(node for node in phases if phases[node] is not peer_table.SpeakerPhase.RUNNING),
        away=frozenset(node for node in phases if phases[node] is peer_table.SpeakerPhase.AWAY),
    )


class RejoinDelays:
    """Briefly freezes the shares of nodes that rejoin memberlist after being declared dead.

    Meanwhile this node tells them repeatedly which connections it has, so that they forward those and do not reset them.
    Call follow() with each change of the members' health, and take_due() at wake_times().
    """

    def __init__(self) -> None:
        self.until: dict[NodeName, float] = {}
        """When each node gets its share back."""
        self._tell_at = 0.0
        """When those nodes are next told about this node's connections."""

    def follow(self, before: Health, after: Health, now: float) -> None:
        """Start a delay for each node that rejoins with its rules loaded. End all delays if a member has left."""
        has_member_left = bool(before.keys() - after.keys())
        if has_member_left:  # That member may be serving a delayed node's share, and a failover must not wait.
            self.until = {}
        for node in after.keys() - before.keys():
            # A speaker that has restarted is not READY when it joins. It needs no delay, because it queries the others itself.
            if after[node].steers is Steers.READY:
                self.until[node] = now + POLL_INTERVAL_S
                self._tell_at = now

    def take_due(self, now: float) -> list[NodeName]:
        """End the expired delays, and return the rejoined nodes that are due a report of this node's connections."""
        self.until = {node: until for node, until in self.until.items() if until > now}
        if now < self._tell_at:
            return []
        self._tell_at = now + RESEND_S
        return sorted(self.until)

    def wake_times(self) -> Iterable[float]:
        """Return when a rejoined node gets its traffic back, or must be told again about this node's connections."""
        return (min(until, self._tell_at) for until in self.until.values())
