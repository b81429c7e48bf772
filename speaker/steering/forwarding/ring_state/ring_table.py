"""Stores the rings of each IP that needs forwarding, and collects the moves that this node must follow up with queries.

An IP's rings are one Rings object (rings.py). Most IPs have all their connections on their owner, and need none. An IP that
has one here is *tracked*. It is *stale* from each change until the forwarder has reviewed it, so a step visits no other IP.

Example, on node b, when an IP moves from a to b:

    track()        starts from the owner. Every bucket's ring is (a)
    assign()       makes b the server, and a drains. Every ring is (b, a)
    take_moves()   returns {IP: {a}}. b must ask a whether further nodes drain, because b has not seen the earlier moves
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from config.model import IPAddress, NodeName
from speaker.decide.buckets import ALL, Assignment
from speaker.steering.forwarding.model.rings import Rings
from speaker.steering.forwarding.ring_state.owners import Owners

type Moves = dict[IPAddress, set[NodeName]]
"""The IPs whose servers have changed. Each has the nodes that this node must query for the rest of its new rings."""


class RingTable:
    """The rings of the tracked IPs, as node `me` sees them."""

    def __init__(self, me: NodeName) -> None:
        self.owners = Owners(me)
        """The announcing node of each layer 2 IP, tracked or not."""
        self.rings: dict[IPAddress, Rings] = {}
        self.stale: dict[IPAddress, None] = {}
        """The IPs whose rules may be out of date, as an ordered set. Some may be untracked. Whoever reviews one removes it."""
        self._me = me
        self._moves: Moves = defaultdict(set)

    def edit(self, address: IPAddress) -> Rings | None:
        """Return a tracked IP's rings to a caller that changes them, or something else on which the IP's rules depend."""
        rings = self.rings.get(address)
        if rings is not None:
            self.stale[address] = None
        return rings

    def mark_stale(self, addresses: Iterable[IPAddress]) -> None:
        """Have those of these IPs reviewed that are tracked, because something has changed on which their rules depend."""
        for address in addresses:
            self.edit(address)

    def mark_all_stale(self) -> None:
        """Have every tracked IP reviewed."""
        self.stale |= dict.fromkeys(self.rings)

    def put(self, address: IPAddress, rings: Rings) -> None:
        """Track an IP with these rings."""
        self.rings[address] = rings
        self.stale[address] = None

    def rings_of(self, address: IPAddress) -> Rings | None:
        """Return an IP's rings. For an untracked IP, return new ones with only its owner; None if it has no owner."""
        if address not in self.rings and address in self.owners.by_ip:
            return Rings(self._me, {self.owners.by_ip[address]: ALL})
        return self.rings.get(address)

    def track(self, address: IPAddress) -> Rings | None:
        """Store an IP's rings_of(), and return them."""
        if rings := self.rings_of(address):
            self.put(address, rings)
        return rings

    def assign(self, address: IPAddress, assignment: Assignment, now: float) -> None:
        """Make each node of `assignment` the server of its buckets of a tracked IP. The last servers begin to drain."""
        rings = self.rings[address]
        self.stale[address] = None
        before = rings.map
        last_servers = rings.assign(assignment, now)  # Only those of the buckets that are new to this node.
        if rings.map is not before:
            self.record_move(address, to_query=last_servers)

    def assign_all(self, address: IPAddress, owner: NodeName, now: float) -> None:
        """Make `owner` the server of all of an IP's buckets. Call it before a new owner is recorded in Owners."""
        last_owner = self.owners.by_ip.get(address)
        concerns_this_node = address in self.rings or self._me in {owner, last_owner}
        if not concerns_this_node or self.track(address) is None:
            return
        self.assign(address, {owner: ALL}, now)
        if owner == self._me and last_owner != owner:
            # If the IP went from a to b to this node in quick succession, b may never have announced it, and then knows
            # nothing about a's connections. So a is queried too.
            self.record_move(address, to_query=self.owners.may_still_announce(address, now))

    def remove_if_unconfirmed(self, node: NodeName, address: IPAddress, now: float) -> None:
        """Take a node out of an IP's rings if this node has only presumed that it drains.

        Call it before that node becomes the server. A server that was in the ring already counts as having rules, and is sent
        packets at once. One that enters the ring must first report that its rules are loaded.
        """
        rings = self.edit(address)
        if rings is not None and node in rings.unconfirmed:
            rings.remove(node, ALL, now)

    def record_move(self, address: IPAddress, to_query: Iterable[NodeName]) -> None:
        """Record that an IP's rings have changed, and which nodes to ask about their connections to it."""
        self._moves[address].update(to_query)

    def take_moves(self) -> Moves:
        """Return and clear the IPs whose servers have changed, each with the nodes to query about their connections."""
        moves = self._moves
        self._moves = defaultdict(set)
        return moves
