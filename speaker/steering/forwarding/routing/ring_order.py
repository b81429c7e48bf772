"""Computes this node's next hops: to which node it passes a packet whose connection it does not have.

A packet goes round a ring in the order of the nodes' names, on which all speakers agree. Example: b holds a bucket that a, c
and d drain. Normally a packet travels b -> c -> d -> a -> b. A node that might keep the packet changes that:

    situation                                                  the packet's way
    the tunnel does not reach c                                leaves c out
    c is *bypassed*, because it is failing                     leaves c out, but only for UDP
    c is *outdated*: its speaker is down or still starting     visits c last: b -> d -> a -> c
    b is *joining*: it has not confirmed its new rules yet     leaves b out: c -> d -> a -> c

The input is a RingLayout, with an IP's rings and those states. The result has a NextHops for each group of buckets: the address
of the `server`, and this node's step round the ring (a RingHop) for `tcp`, for `udp`, and for UDP to some ports.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from operator import itemgetter

import msgspec
from msgspec.structs import replace

from config.model import NodeName
from speaker.decide.buckets import NONE, BucketSet
from speaker.steering.forwarding.model.next_hops import Hop, NextHops, RingHop, RingLayout
from speaker.steering.forwarding.model.ring_map import Ring


def compute_next_hops(me: NodeName, layout: RingLayout, hop_to: Callable[[NodeName], Hop | None]) -> tuple[NextHops, ...]:
    """Return the next hops for an IP's packets, grouped by the hash buckets that are forwarded alike.

    `hop_to` returns a node's end of the tunnel; None if the tunnel does not reach it.
    """
    view = _RingView(me, layout, hop_to)
    # Rings with the same next hops from this node are merged. The keys have no buckets, which are filled in at the end.
    buckets_by_next_hops: dict[NextHops, BucketSet] = defaultdict(BucketSet)
    for ring, buckets in sorted(layout.rings, key=itemgetter(0)):
        joining = buckets & layout.joining
        confirmed = buckets - layout.joining
        for some_buckets, is_joining in ((joining, True), (confirmed, False)):
            if not some_buckets:
                continue
            next_hops = view.next_hops(ring, is_joining=is_joining)
            if view.is_needed(next_hops, ring):
                buckets_by_next_hops[next_hops] |= some_buckets
    return tuple(replace(next_hops, buckets=buckets) for next_hops, buckets in buckets_by_next_hops.items())


class _RingView(msgspec.Struct, frozen=True):
    """Computes this node's next hops, from which nodes have connections to an IP."""

    me: NodeName
    layout: RingLayout
    hop_to: Callable[[NodeName], Hop | None]

    def next_hops(self, ring: Ring, *, is_joining: bool) -> NextHops:
        """Return the next hops for packets whose connection may be on any node in `ring`. The caller fills in the buckets.

        The ring's first node is the server. `is_joining` says that the server has not confirmed its rules yet.
        """
        server = ring[0]
        if self.me not in ring:  # This node has no connections there, and leaves the search to the server.
            return NextHops(NONE, self.hop_to(server))
        # Until the new server has rules, this node begins the way round the ring in its place.
        server_lacks_rules = is_joining and not self.layout.all_have_rules
        acts_as_server = server == self.me or server_lacks_rules
        to_server = None if acts_as_server else self.hop_to(server)

        visited = ring[1:] if is_joining else ring  # A joining server might keep the packet.
        bypass = self.layout.bypass
        tcp = self._ring_hop(visited, server, bypassed=frozenset())
        udp = self._ring_hop(visited, server, bypass.nodes)
        by_ports = tuple((ports, self._ring_hop(visited, server, bypassed)) for ports, bypassed in bypass.by_ports)
        return NextHops(NONE, to_server, tcp, udp, by_ports)

    def is_needed(self, next_hops: NextHops, ring: Ring) -> bool:
        """Return whether these next hops need nftables rules, because packets are forwarded now or soon will be.

        A draining node loads rules early, so that it copies its connections from conntrack while the server still loads.
        """
        if next_hops.server or next_hops.tcp.next:
            return True
        server, *draining = ring
        return self.me in draining and self.hop_to(server) is not None

    def _ring_hop(self, nodes: Ring, server: NodeName, bypassed: frozenset[NodeName]) -> RingHop:
        """Return this node's step for a packet that visits these nodes in turn, except for the `bypassed` ones.

        A node with outdated rules may keep the packet, so the step leads to the next node that is up to date:

        * An outdated draining node is postponed to the end of the trip. Speakers notice outdated rules at different times,
          so each node that skips it also has the rule to send it the packet later, and relies on no other node for that.
        * An outdated server is only skipped, since the trip began there. It still counts in the ring's size.
        """
        left_out = bypassed - {server}  # `bypassed` is for the whole IP, but no node is skipped in a bucket that it holds.
        others = self._in_order(node for node in nodes if node not in left_out)
        size = len(others) + 1
        if not others:
            return RingHop(None, size)

        up_to_date = [node for node in others if node not in self.layout.outdated]
        postponed = [node for node in others if node in self.layout.outdated and node != server]
        if not up_to_date:
            visited_last = postponed[0] if postponed else server
            return RingHop(self.hop_to(visited_last), size)

        next_hop = self.hop_to(up_to_date[0])
        if postponed:
            # Example: on node b, with the others [c, d, a] and c outdated, the next node is d. c was next, and is now last.
            was_next = postponed[0] == others[0]
            return RingHop(next_hop, size, outdated=self.hop_to(postponed[0]), outdated_is_next=was_next)
        if self.me == server and len(up_to_date) > 1:
            # A node that has not heard of the ring's last node yet sends the packet back early. The server corrects that.
            return RingHop(next_hop, size, final=self.hop_to(up_to_date[-1]))
        return RingHop(next_hop, size)

    def _in_order(self, nodes: Iterable[NodeName]) -> list[NodeName]:
        """Return the other reachable nodes in forwarding order: by name, starting after this node and wrapping around.

        Example: on node c, the ring of a, b, c and d gives [d, a, b].
        """
        reachable = sorted(node for node in nodes if self.hop_to(node))
        after_me = [node for node in reachable if node > self.me]
        before_me = [node for node in reachable if node < self.me]
        return after_me + before_me
