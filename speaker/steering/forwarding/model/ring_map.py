"""The ring of each hash bucket, as an immutable value that all IPs with the same rings share.

Thousands of IPs may have the same nodes, and go through the same moves. Equal maps are one object, so what follows from a map,
and what a move makes of it, is computed once for all of them. rings.py has the state that each IP needs for itself.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from functools import cached_property, lru_cache
from typing import Final
from weakref import WeakValueDictionary

from config.model import NodeName
from speaker.decide.buckets import BucketSet

RING_MAX: Final = 5
"""The most nodes in a ring. The TTL limits of rules/next_hop_rules.py depend on it."""

type Ring = tuple[NodeName, ...]
"""The server, which gets the new connections, and then the nodes that drain old ones, the previous server first."""
type RingChange = Callable[[NodeName, Ring], Ring]


class RingMap:
    """Rings, each with the buckets that have it. Create one with ring_map(); it is compared by identity."""

    def __init__(self, buckets_by_ring: Mapping[Ring, BucketSet]) -> None:
        self.buckets_by_ring = buckets_by_ring

    def __iter__(self) -> Iterator[tuple[Ring, BucketSet]]:
        return iter(self.buckets_by_ring.items())

    @cached_property
    def held(self) -> Mapping[NodeName, BucketSet]:
        """The buckets whose new connections go to each node."""
        return self._by_node(slice(1))

    @cached_property
    def drained(self) -> Mapping[NodeName, BucketSet]:
        """The buckets in which each node only finishes old connections."""
        return self._by_node(slice(1, None))

    @cached_property
    def served(self) -> Mapping[NodeName, BucketSet]:
        """The buckets that each node holds or drains."""
        return self._by_node(slice(None))

    @cached_property
    def contested(self) -> BucketSet:
        """The buckets whose ring has several nodes. This node is in each, since other rings are trimmed to their server."""
        return BucketSet.union(self.drained.values())

    def _by_node(self, positions: slice) -> Mapping[NodeName, BucketSet]:
        by_node: dict[NodeName, BucketSet] = {}
        for ring, buckets in self:
            for node in ring[positions]:
                by_node[node] = by_node[node] | buckets if node in by_node else buckets
        return by_node


_IN_USE: Final = WeakValueDictionary[tuple[tuple[Ring, BucketSet], ...], RingMap]()


def ring_map(buckets_by_ring: Mapping[Ring, BucketSet]) -> RingMap:
    """Return the one RingMap with these rings."""
    return _IN_USE.setdefault(tuple(buckets_by_ring.items()), RingMap(buckets_by_ring))


@lru_cache(maxsize=64)
def servers_of(rings: RingMap, buckets: BucketSet) -> frozenset[NodeName]:
    """Return the nodes that get the new connections of these buckets."""
    return frozenset(node for node, held in rings.held.items() if held.mask & buckets.mask)


@lru_cache(maxsize=64)
def others_in(rings: RingMap, buckets: BucketSet, me: NodeName) -> frozenset[NodeName]:
    """Return the nodes other than `me` that may have connections in these buckets."""
    return frozenset(node for node, served in rings.served.items() if served.mask & buckets.mask and node != me)


@lru_cache(maxsize=128)
def changed(
    rings: RingMap, buckets: BucketSet, change: RingChange, node: NodeName, me: NodeName, unconfirmed: tuple[NodeName, ...]
) -> RingMap:
    """Return the map after `change` has been made for a node in the ring of each of these buckets.

    That can split a group. If ("a",) has buckets 0-255, and b becomes the server of 0-84, then ("b", "a") gets 0-84, and
    ("a",) keeps 85-255.
    """
    regrouped: dict[Ring, BucketSet] = defaultdict(BucketSet)
    for ring, ring_buckets in rings:
        if affected := ring_buckets & buckets:
            regrouped[_shortened(change(node, ring), me, unconfirmed)] |= affected
        regrouped[ring] |= ring_buckets - buckets
    return ring_map({ring: ring_buckets for ring, ring_buckets in sorted(regrouped.items()) if ring_buckets})


def _shortened(ring: Ring, me: NodeName, unconfirmed: tuple[NodeName, ...]) -> Ring:
    """Trim a ring to RING_MAX nodes, or to its server if this node is not in it.

    An unconfirmed node is dropped first, or else the oldest. This node, the server and the previous server always stay.
    """
    if me not in ring:
        return ring[:1]
    if len(ring) <= RING_MAX:
        return ring
    droppable = [node for node in ring[2:] if node != me]
    dropped_first = [node for node in droppable if node in unconfirmed]
    dropped = (dropped_first or droppable)[-1]
    return without_draining(dropped, ring)


def with_server(server: NodeName, ring: Ring) -> Ring:
    """Return a ring with a new server, in which the previous one drains."""
    return (server, *(node for node in ring if node != server))


def with_draining(draining: NodeName, ring: Ring) -> Ring:
    """Return a ring that includes a node."""
    return ring if draining in ring else (*ring, draining)


def without_draining(drained: NodeName, ring: Ring) -> Ring:
    """Return a ring in which a node does not drain."""
    server, *draining = ring
    return (server, *(node for node in draining if node != drained))
