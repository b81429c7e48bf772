"""Keeps what follows from each IP's rings up to date: the ends of its drains, its policy, and what to count and report.

With route failover, every Service has rings, so a step must not visit them all. It reviews only the *stale* IPs:

    what has changed                                       the stale IPs
    rings, shares, an owner or a Service                   that IP (placement.py)
    the time has reached a deadline of a drain             that IP
    a node in the rings of a draining IP, or `cut_off`     those for which some node drains
    the cluster, the links or the probe results            all
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Collection, Hashable, Iterable
from functools import cache
from itertools import islice
from typing import Final

from config.model import IPAddress, NodeName
from speaker.decide.buckets import ALL, BucketSet
from speaker.steering.forwarding.model.next_hops import Policy, interned
from speaker.steering.forwarding.model.rings import Rings
from speaker.steering.forwarding.ring_state import drain_expiry
from speaker.steering.forwarding.ring_state.peer_status import PeerStatus
from speaker.steering.forwarding.ring_state.placement import Placement
from speaker.steering.forwarding.routing.neighbors import Neighbors
from speaker.steering.forwarding.routing.policies import policy_for

IPS_PER_STEP: Final = 250
"""How many IPs one step reviews. Further steps follow at once, and memberlist gets to run between them."""


class Review:
    """The results for each tracked IP. They are current while `placement` has no stale IP."""

    def __init__(self, placement: Placement, neighbors: Neighbors) -> None:
        self.policies: dict[IPAddress, Policy] = {}
        """The forwarding policy of each IP whose packets can be forwarded to another node."""
        self.draining: dict[IPAddress, Rings] = {}
        """The IPs for which some node drains."""
        self.drained_here: dict[IPAddress, BucketSet] = {}
        """The buckets that this node drains."""
        self.fresh: dict[IPAddress, BucketSet] = {}
        """The buckets in which this node has no connections from before its rules."""
        self.forwarded: dict[IPAddress, dict[NodeName, int | None]] = {}
        """How many old connections this node forwards to each draining node; None until they are counted."""
        self._placement = placement
        self._neighbors = neighbors
        self._draining_peers: dict[IPAddress, Collection[NodeName]] = {}
        self._due_at: dict[IPAddress, float] = {}
        """When an IP needs its next review, even if nothing changes."""
        self._liveness: dict[NodeName, Hashable] = {}
        """For each node in the rings of the draining IPs, its PeerStatus.liveness() at their last review."""
        self._was_cut_off = False
        self._fault_times: drain_expiry.FaultTimes = {}
        """When each fault was first seen, until no IP is stale. So a node's grace periods end together, in one rule load."""

    def draining_nodes(self) -> set[NodeName]:
        """Return the other nodes that drain. It matters whether their hosts are alive."""
        return set().union(*self._draining_peers.values())

    def wake_times(self) -> Iterable[float]:
        """Return when the next IP becomes stale by itself."""
        return [min(self._due_at.values())] if self._due_at else []

    def step(self, peers: PeerStatus, now: float, *, cut_off: bool) -> set[IPAddress]:
        """Review some stale IPs, and return those of which a draining node has a new fault."""
        placement = self._placement
        peers.refresh()
        self._follow_peers(peers, cut_off=cut_off)
        self._follow_deadlines(now)

        with_new_fault = set()
        fault_times = defaultdict(lambda: now, self._fault_times)
        intern_once = cache(interned)  # It saves comparing each policy with an equal one in depth.
        for address in list(islice(placement.stale, IPS_PER_STEP)):
            rings = placement.rings.get(address)
            due_at = math.inf if rings is None else rings.expire_polls(now)
            if rings is not None and rings.is_draining:
                shares = placement.shares.get(address)
                if drain_expiry.follow_faults(address, rings, shares, peers, fault_times, cut_off=cut_off):
                    with_new_fault.add(address)
                due_at = min(due_at, drain_expiry.expire(peers.world.me, rings, shares, peers, now))

            rings = placement.prune(address)
            policy = None if rings is None else policy_for(address, rings, placement, self._neighbors, peers, now)
            _put(self.policies, address, None if policy is None else intern_once(policy))
            has_deadline = rings is not None and due_at < math.inf
            _put(self._due_at, address, due_at if has_deadline else None)
            self._file_drains(address, rings, peers)
            del placement.stale[address]
        self._fault_times = fault_times if placement.stale else {}
        return with_new_fault

    def _follow_deadlines(self, now: float) -> None:
        """Mark the IPs as stale whose deadline has come. Each is marked only once, although it may wait for many steps."""
        if now < min(self._due_at.values(), default=math.inf):
            return
        due = [ip for ip, due_at in self._due_at.items() if now >= due_at]
        self._placement.mark_stale(due)
        for address in due:
            del self._due_at[address]

    def _follow_peers(self, peers: PeerStatus, *, cut_off: bool) -> None:
        """Mark the draining IPs as stale if a node in their rings has come or gone since the last step."""
        if not self.draining:
            self._liveness = {}
        liveness = {node: peers.liveness(node) for node in self._liveness}
        if liveness != self._liveness or cut_off != self._was_cut_off:
            self._placement.stale.update(dict.fromkeys(self.draining))
        self._liveness = liveness
        self._was_cut_off = cut_off

    def _file_drains(self, address: IPAddress, rings: Rings | None, peers: PeerStatus) -> None:
        """Enter an IP into the tables of drains, or remove it. `rings` is None if it is no longer tracked."""
        _put(self.fresh, address, None if rings is None else rings.fresh)
        if rings is None or not rings.is_draining:
            if address in self.draining:
                for table in (self.draining, self.drained_here, self.forwarded, self._draining_peers):
                    table.pop(address, None)
            return
        me = peers.world.me
        self.draining[address] = rings
        _put(self.drained_here, address, rings.drained_by(me))
        _put(self._draining_peers, address, tuple(rings.drains))
        # After direct server return has ended for a BGP IP, no node can tell its old connections from its new ones.
        forwarded_to = () if self._placement.is_formerly_routed(address) else rings.others_in(rings.held_by(me))
        _put(self.forwarded, address, {node: rings.drains[node].connections for node in sorted(forwarded_to)})
        for node in rings.others_in(ALL).difference(self._liveness):
            self._liveness[node] = peers.liveness(node)


def _put[Value](table: dict[IPAddress, Value], address: IPAddress, value: Value | None) -> None:
    """Store an IP's value, or remove its entry if the value is None or empty."""
    if value:
        table[address] = value
    elif table:
        table.pop(address, None)
