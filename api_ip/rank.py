"""Decides which flaw this node has, and so where it ranks among the nodes that could hold the IP. Pure.

A flaw is a reason why clients may be unable to use a node although its API server is ready. The worst of these counts:

1. The API server's certificate lacks the IP, or has expired.
2. Connections between this node and others fail (reachability.py).
3. Another cluster on the LAN uses the same IP, and has the better claim. Heartbeats name their sender's cluster.

Any of the evidence can mislead, so a flaw never keeps a node from holding the IP when no better one is ready.
"""

from __future__ import annotations

from collections import Counter
from math import inf
from typing import Final, NamedTuple

from api_ip.heartbeat import UNKNOWN_CLUSTER, Flaw, Heartbeat, State
from api_ip.peers import MAX_PEERS
from api_ip.reachability import Reachability

CONTEST_S: Final = 10.0
"""The nodes count each other for this long after a heartbeat of another cluster."""
COUNT_S: Final = 2.0
"""The count is complete when no node has been added for this long."""
MEMBER_S: Final = 3600.0
"""A silent node still counts for this long, so that a reboot does not give the IP to the other cluster for good."""


class _Member(NamedTuple):
    cluster: bytes
    flaw: int
    heard_at: float


class Rank:
    """The evidence against this node. It outlasts a change of the interface.

    While another cluster is heard, the IP is contested, and the nodes count each other. This node is in one of two states:

        insider    its cluster is the only one or the larger one, or is of equal size and has the IP; it starts here
        outsider   the other cluster is larger and may be able to serve, or is of equal size and has the IP
    """

    def __init__(self) -> None:
        self.cluster = UNKNOWN_CLUSTER
        self.reachability = Reachability()
        self._certificate_flaw = Flaw.NONE
        self._outsider = False
        self._first_cluster = UNKNOWN_CLUSTER  # That of the first holder that this process knew.
        self._members: dict[bytes, _Member] = {}
        self._contested_until = -inf
        self._count_complete_at = -inf

    @property
    def flaw(self) -> Flaw:
        """The worst of its flaws."""
        membership = Flaw.OTHER_CLUSTER if self._outsider else Flaw.NONE
        return max(self._certificate_flaw, membership, self.reachability.flaw)

    def on_certificate(self, flaw: Flaw, cluster: bytes) -> None:
        """Take what the local API server's certificate shows."""
        self._certificate_flaw = flaw
        self.cluster = cluster

    def on_heartbeat(self, now: float, heartbeat: Heartbeat, *, holding: bool) -> None:
        """Take another node's heartbeat."""
        self.reachability.on_heartbeat(now, heartbeat, holding=holding)
        flaw = heartbeat.flaw
        ready_holder = not holding and heartbeat.state is State.READY
        # retry() lets a node that was unreachable compete again. That must not take the IP from a holder that may be serving.
        holder_keeps_ip = flaw <= self._certificate_flaw
        holder_cannot_serve = flaw >= Flaw.CERTIFICATE_EXPIRED
        if ready_holder and (holder_keeps_ip or holder_cannot_serve):
            self.reachability.retry(now)
        if UNKNOWN_CLUSTER in {self.cluster, heartbeat.cluster}:
            return
        if heartbeat.state.holding and self._first_cluster == UNKNOWN_CLUSTER:
            self._first_cluster = heartbeat.cluster
        if heartbeat.cluster != self.cluster:
            self._contested_until = now + CONTEST_S
        if heartbeat.mac in self._members:
            self._members[heartbeat.mac] = _Member(heartbeat.cluster, flaw, now)
        elif self.contested(now) and len(self._members) < MAX_PEERS:
            self._members[heartbeat.mac] = _Member(heartbeat.cluster, flaw, now)
            self._count_complete_at = now + COUNT_S
        # Between clusters of equal size, the IP stays where it is.
        if not holding and self._is_good_holder(heartbeat) and self._lead(now) == 0:
            self._outsider = heartbeat.cluster != self.cluster

    def _is_good_holder(self, heartbeat: Heartbeat) -> bool:
        """Return whether the sender serves the IP, and ranks no lower than this node would."""
        if heartbeat.flaw > self._certificate_flaw or heartbeat.flaw >= Flaw.OTHER_CLUSTER:
            return False
        if heartbeat.state is State.RESUMING:
            # A holder that was alone serves in this state when it first hears a newcomer.
            # One of a later cluster is more likely back from a partition, and about to yield.
            return heartbeat.cluster == self._first_cluster
        return heartbeat.state is State.READY

    def step(self, now: float, *, holding: bool) -> None:
        """Advance to `now`."""
        self.reachability.step(now, holding=holding)
        if holding and self._first_cluster == UNKNOWN_CLUSTER:
            self._first_cluster = self.cluster
        if not self._members:
            return
        self._members = {mac: member for mac, member in self._members.items() if now - member.heard_at < MEMBER_S}
        lead = self._lead(now)
        if lead > 0:
            self._outsider = False
        elif lead < 0 and self._other_cluster_may_serve():
            self._outsider = True

    def contested(self, now: float) -> bool:
        """Return whether another cluster was heard lately."""
        return now < self._contested_until

    def other_cluster(self, now: float) -> list[bytes]:
        """Return the MAC addresses of other clusters' nodes, while they are heard or this node ranks behind them."""
        if not self._outsider and not self.contested(now):
            return []
        return sorted(mac for mac, member in self._members.items() if member.cluster != self.cluster)

    def _other_cluster_may_serve(self) -> bool:
        """Return whether another cluster may win by its size: it had the IP first, or has a node with no worse flaw.

        The first cluster's flaws may do no harm, because its clients may use a DNS name.
        """
        rivals = [member for member in self._members.values() if member.cluster != self.cluster]
        return any(rival.cluster == self._first_cluster or rival.flaw <= self._certificate_flaw for rival in rivals)

    def _lead(self, now: float) -> int:
        """Return how many more nodes this cluster has than any other; 0 until the count is complete."""
        if now < self._count_complete_at:
            return 0
        sizes = Counter(member.cluster for member in self._members.values())
        own_size = 1 + sizes.pop(self.cluster, 0)  # With this node.
        largest_rival = max(sizes.values(), default=0)
        return own_size - largest_rival
