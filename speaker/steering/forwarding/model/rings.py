"""Tracks which nodes may have connections to one IP, for each of the 256 buckets into which connections are hashed.

A bucket's ring is a tuple of nodes. The first is the server, which gets the new connections. The rest drain old connections,
the most recent server first. (Packets visit the nodes in another order, which ring_order.py computes.)

Buckets with the same ring are stored together (ring_map.py). Example, on node a, after a third of its buckets went to b:

    ("a",)      171 buckets
    ("b", "a")   85 buckets

If this node is not in a ring, it stores only the server, because it sends all those packets there.

A move takes a moment, because both nodes must load rules. Two sets of buckets track that. In the example, the 85 buckets are:

    `joining` on a   until b's first poll (a RingQuery) says that its rules are loaded. Before that, b would keep every packet
    `fresh` on b     b had no connections in them, so it can use its rules without first copying connections from conntrack

Another node that drains is *confirmed* if this speaker has seen it lose buckets, or has been told that it drains. It is
*unconfirmed* while it is only presumed to have connections, as after a partition.
"""

from __future__ import annotations

import math
from collections import Counter

from config.model import NodeName
from speaker.decide.buckets import ALL, NONE, Assignment, BucketSet
from speaker.steering.forwarding.model import ring_map
from speaker.steering.forwarding.model.draining import POLL_INTERVAL_S, UPDATE_GRACE_S, DrainProgress, OwnDrain, PeerDrain
from speaker.steering.forwarding.model.ring_map import RingChange, with_draining, with_server, without_draining


class Rings:
    """The ring of each hash bucket of one IP, as node `me` sees it, and the state of the nodes that drain."""

    def __init__(self, me: NodeName, assignment: Assignment, *, by_client: bool = False) -> None:
        self.map = ring_map.ring_map({(node,): buckets for node, buckets in sorted(assignment.items())})
        self.drains: dict[NodeName, PeerDrain] = {}
        """The other nodes that drain."""
        self.own_drain: OwnDrain | None = None
        """Set while this node drains."""
        self.by_client = by_client
        """Whether the bucket of a TCP connection follows from the client's IP instead of its port."""
        self.joining = NONE
        """The buckets whose server is new to their ring, and has not said yet that its rules are loaded."""
        self.fresh = NONE
        """The buckets in which this node has no connections from before its rules, because it entered their ring as server."""
        self._with_unknown_ring = NONE
        """The buckets that this node holds without knowing who else drains them; see end_routed_shares()."""
        self._me = me
        self._polled: dict[NodeName, tuple[BucketSet, float]] = {}
        """For each node, the buckets for which its last poll confirmed rules, and until when that confirmation holds."""

    # Roles

    @property
    def is_draining(self) -> bool:
        """Whether any node still serves old connections whose hash bucket has moved to another node."""
        return bool(self.drains) or self.own_drain is not None

    @property
    def unconfirmed(self) -> list[NodeName]:
        """The other nodes that are presumed to have old connections, but have not confirmed it."""
        return [node for node, drain in self.drains.items() if drain.is_guess]

    @property
    def has_confirmed_drain(self) -> bool:
        """Whether another node is confirmed to be draining."""
        return any(not drain.is_guess for drain in self.drains.values())

    @property
    def awaits_server_rules(self) -> bool:
        """Whether the server of a ring that this node is in has yet to say that its rules are loaded."""
        return bool(self.joining & self.map.contested)

    def buckets_of(self, node: NodeName) -> BucketSet:
        """Return the hash buckets in which a node may have connections, new or draining."""
        return self.map.served.get(node, NONE)

    def held_by(self, node: NodeName) -> BucketSet:
        """Return the hash buckets whose new connections go to a node."""
        return self.map.held.get(node, NONE)

    def drained_by(self, node: NodeName) -> BucketSet:
        """Return the hash buckets in which a node only finishes old connections."""
        return self.map.drained.get(node, NONE)

    def buckets_to_report(self) -> BucketSet:
        """Return the hash buckets in whose rings this node asks the other speakers to keep it.

        They will send it packets until its next report, so it must have rules that long. Therefore it stops reporting the
        buckets that it drains as soon as their last connection has ended, and removes its rules only afterwards.
        """
        has_drained = self.own_drain is not None and self.own_drain.progress is not DrainProgress.SERVING
        buckets = self.held_by(self._me) if has_drained else self.buckets_of(self._me)
        return buckets - self._with_unknown_ring

    def others_in(self, buckets: BucketSet) -> frozenset[NodeName]:
        """Return the other nodes that may have connections in these hash buckets."""
        return ring_map.others_in(self.map, buckets, self._me)

    def servers_of(self, buckets: BucketSet) -> frozenset[NodeName]:
        """Return the nodes that get the new connections of these hash buckets."""
        return ring_map.servers_of(self.map, buckets)

    # Moves

    def assign(self, assignment: Assignment, now: float) -> frozenset[NodeName]:
        """Assign the new connections of hash buckets to nodes; the nodes that had them start draining.

        Return the nodes that last served the buckets which are new to this node.
        """
        new_here = assignment.get(self._me, NONE) - self.buckets_of(self._me)
        last_servers = self.servers_of(new_here)
        self._with_unknown_ring = NONE  # It lasts only until the next assignment.
        held = self.map.held
        for node, buckets in assignment.items():
            if moved := buckets.mask & ~held.get(node, NONE).mask:
                self._move(BucketSet(moved), node, now)
        self.fresh |= new_here
        return last_servers

    def _move(self, buckets: BucketSet, server: NodeName, now: float) -> None:
        """Make a node the server of these buckets. Another node is `joining` wherever it is not known to have rules."""
        self.joining -= buckets
        if server != self._me:
            self.joining |= buckets - self._with_rules_on(server, now)
        last_servers = self.servers_of(buckets)
        self._change(buckets, with_server, server, now)
        # A node that was draining other buckets has more connections now, so its drain begins again.
        for node in last_servers & self.drains.keys():
            self.drains[node] = PeerDrain(since=now, heard_at=now, is_guess=False)
        if self._me in last_servers:
            self._restart_own_drain(now)

    def _restart_own_drain(self, now: float) -> None:
        """Begin this node's drain again, because it covers more buckets now, which may have connections."""
        if self.own_drain is not None:
            self.own_drain = OwnDrain(since=now, counted_at=now, counts=self.own_drain.counts)

    def _with_rules_on(self, node: NodeName, now: float) -> BucketSet:
        """Return the hash buckets for which a node has forwarding rules: those it serves, and those in its latest poll.

        A node's poll may arrive before this speaker sees the move that it is about.
        """
        polled, until = self._polled.get(node, (NONE, now))
        return self.buckets_of(node) | (polled if now < until else NONE)

    def end_routed_shares(self, now: float) -> frozenset[NodeName]:
        """Make this node the server of all buckets, because a BGP IP no longer uses direct server return.

        Return the last servers of the buckets that are new to this node. For example, node a has stored ("b",) for a bucket
        whose ring is really ("b", "c"). It now gets ("a", "b"), and does not know of c. So buckets_to_report() leaves the
        bucket out, and no node relies on a to pass packets on.
        """
        unknown = ALL - self.buckets_of(self._me)
        last_servers = self.assign({self._me: ALL}, now)
        self._with_unknown_ring = unknown
        return last_servers

    def rehash(self, *, by_client: bool, now: float) -> None:
        """Switch between hashing by client IP and by port. Each node's connections may then be in any bucket."""
        if by_client == self.by_client:
            return
        self.by_client = by_client
        self.expire_fresh()
        if self.buckets_of(self._me):
            self.add(self._me, ALL, now)
        for node in sorted(self.others_in(ALL)):
            self.add(node, ALL, now)

    def assume_server_rules(self) -> None:
        """Count every server's rules as loaded, without waiting for its poll."""
        self.joining = NONE

    def expire_fresh(self) -> None:
        """Record that any hash bucket may have local connections that are missing from the nftables sets."""
        self.fresh = NONE

    # Draining

    def add(self, node: NodeName, buckets: BucketSet, now: float) -> None:
        """Record that a node may have old connections in these hash buckets. Another node starts as unconfirmed."""
        if node == self._me and buckets - self.buckets_of(node):
            self._restart_own_drain(now)
        self._change(buckets, with_draining, node, now)

    def add_confirmed(self, node: NodeName, buckets: BucketSet, now: float) -> None:
        """Record that another node is confirmed to be draining connections in these hash buckets."""
        self.add(node, buckets, now)
        if node in self.drains:
            self.drains[node].is_guess = False

    def remove(self, node: NodeName, buckets: BucketSet, now: float) -> None:
        """Record that a node has no more old connections in these hash buckets."""
        self._change(buckets, without_draining, node, now)

    def remove_unconfirmed(self, now: float) -> None:
        """Remove the nodes that were presumed to have old connections, but have not confirmed it."""
        for node in self.unconfirmed:
            self.remove(node, ALL, now)

    def record_answer(self, node: NodeName, buckets: BucketSet, connections: int | None, now: float) -> None:
        """Apply a node's report: it may have connections in exactly these hash buckets, and this many are draining."""
        self.remove(node, ALL - buckets, now)
        self.add_confirmed(node, buckets, now)
        if drain := self.drains.get(node):
            drain.heard_at = now
            drain.connections = connections

    def record_poll(self, node: NodeName, buckets: BucketSet, now: float) -> None:
        """Record that a node has loaded its forwarding rules for these hash buckets."""
        self.joining -= self.held_by(node) & buckets
        self._polled[node] = (buckets, now + POLL_INTERVAL_S)

    def expire_polls(self, now: float) -> float:
        """Drop the polls that confirm nothing any more, and return when all others will have expired."""
        if self._polled:
            self._polled = {node: (buckets, until) for node, (buckets, until) in self._polled.items() if now < until}
        return max((until for _, until in self._polled.values()), default=math.inf)

    def record_count(self, counts: Counter[int], began: float, now: float, *, still_announces: bool) -> bool:
        """Record this node's connection counts, by bucket. Return whether its last old connection has just ended.

        `began` is when the reading of conntrack started. `still_announces` says that this node still answers ARP for the IP.
        """
        own = self.own_drain
        if own is None:
            return False
        drained = self.drained_by(self._me)
        # New connections still come here until the other nodes have seen the move, so an early count of zero proves nothing.
        server_lacks_rules = bool(self.joining & drained)
        shortest_s = UPDATE_GRACE_S if server_lacks_rules else POLL_INTERVAL_S
        is_early = began - own.since < shortest_s
        before = own.progress
        own.record_count(counts, drained, now, may_get_more=is_early or still_announces)
        if own.progress is DrainProgress.DONE:
            self.remove(self._me, ALL, now)
        return before is DrainProgress.SERVING and own.progress is DrainProgress.EMPTY

    # Bookkeeping

    def _change(self, buckets: BucketSet, change: RingChange, node: NodeName, now: float) -> None:
        """Apply `change` for a node to the ring of each of these hash buckets, and update which nodes are draining."""
        before = self.map
        # Only a ring that grows may have to drop a node.
        unconfirmed = () if change is without_draining else tuple(self.unconfirmed)
        self.map = ring_map.changed(before, buckets, change, node, self._me, unconfirmed)
        # Where no other node is in the ring, the rules stop recording connections, so a later move needs a copy of conntrack.
        self.fresh &= self.map.contested
        if self.map is not before:
            self._update_drains(now)

    def _update_drains(self, now: float) -> None:
        """Give each node that drains in some ring a record of its drain, and drop the records of all other nodes."""
        draining = self.map.drained.keys()
        others = sorted(draining - {self._me})
        self.drains = {node: self.drains.get(node) or PeerDrain(since=now, heard_at=now) for node in others}
        if self._me not in draining:
            self.own_drain = None
        elif self.own_drain is None:
            self.own_drain = OwnDrain(since=now, counted_at=now)
