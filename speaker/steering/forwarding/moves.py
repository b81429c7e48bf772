"""Which nodes may have connections to an IP. Pure.

The flows of an IP fall into buckets, and a set of buckets is a bit mask. Each bucket has a ring of nodes: first its holder, which
gets its new connections, then the previous holders, which are draining. Normally the node that announces the IP holds all
buckets. With direct server return each node holds a share.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from typing import Final, TypeAlias

import msgspec

from config.model import IPAddress, NodeName
from speaker.decide.buckets import ALL, Assignment
from speaker.decide.promises import HANDOVER_WAIT_S
from speaker.decide.shares import Shares

RING_MAX: Final = 5

Ring: TypeAlias = tuple[NodeName, ...]


class Draining(msgspec.Struct):
    """A previous holder. `connections` is None until they are counted. `confirmed` is false while it is only a guess.

    `heard_at` is when it last said that it has some. `fault` is why it cannot serve them, since `fault_at`. For this node,
    `empty_at` is since when it has none.
    """

    since: float
    heard_at: float
    confirmed: bool = False
    connections: int | None = None
    fault: str = ""
    fault_at: float = 0.0
    empty_at: float | None = None
    overdue_at: float = 0.0
    overdue: bool = False
    """Whether the fault has lasted so long that UDP no longer waits for the node."""
    dropped_at: float = 0.0
    """When the fault takes the node out of the rings."""
    needed_until: float = 0.0
    """For this node, until when another node's outdated rules may pass packets through it."""


class Holders:
    """The rings of one IP as node `me` sees them. Of a ring that it is not in, it knows only the holder."""

    def __init__(self, me: NodeName, assignment: Assignment) -> None:
        self._me = me
        self.rings: Mapping[Ring, int] = {(node,): buckets for node, buckets in assignment.items()}
        self.draining: dict[NodeName, Draining] = {}
        self.joining = 0
        """The buckets whose holder is new to their ring, and has not said yet that it has loaded its rules."""
        self.by_client = False
        """Whether the bucket of a TCP connection follows from the client's IP instead of its port."""
        self.unshared = 0
        """The buckets that this node took when a BGP IP lost its shares. It does not know who else drains them."""
        self._reported: dict[NodeName, tuple[int, float]] = {}
        """The buckets for which each node has last reported rules, and until when it keeps those at least."""

    def buckets_of(self, node: NodeName) -> int:
        """Return the buckets that a node holds or drains."""
        return sum(buckets for ring, buckets in self.rings.items() if node in ring)

    def held_by(self, node: NodeName) -> int:
        """Return the buckets that a node holds."""
        return sum(buckets for ring, buckets in self.rings.items() if ring[0] == node)

    def drained_by(self, node: NodeName, holder: NodeName | None = None) -> int:
        """Return the buckets that a node drains; only those of one holder, if that is given."""
        return sum(buckets for ring, buckets in self.rings.items() if node in ring[1:] and holder in {None, ring[0]})

    def contested(self) -> int:
        """Return the buckets in which both this node and another may have connections."""
        return sum(buckets for ring, buckets in self.rings.items() if len(ring) > 1)

    def nodes(self) -> set[NodeName]:
        """Return the nodes of all rings."""
        return {node for ring in self.rings for node in ring}

    def assign(self, assignment: Assignment, now: float) -> None:
        """Give buckets to their new holders."""
        self.unshared = 0
        for node, buckets in assignment.items():
            if not (moved := buckets & ~self.held_by(node)):
                continue
            self.joining &= ~moved
            if node != self._me:
                self.joining |= buckets & ~self._known_to_have_rules(node, now)
            losers = {ring[0] for ring, held in self.rings.items() if held & buckets} - {node}
            self._change(buckets, lambda ring: (node, *(other for other in ring if other != node)), now)  # noqa: B023 - called at once
            self.draining |= {loser: Draining(now, now, confirmed=True) for loser in losers & self.draining.keys()}

    def has_rules(self, node: NodeName, buckets: int, until: float) -> None:
        """Record that a node has loaded its rules for these buckets. It may have seen a move that this node has yet to see."""
        self.joining &= ~(self.held_by(node) & buckets)
        self._reported[node] = (buckets, until)

    def _known_to_have_rules(self, node: NodeName, now: float) -> int:
        reported, until = self._reported.get(node, (0, now))
        return self.buckets_of(node) | (reported if now < until else 0)

    def add(self, node: NodeName, buckets: int, now: float) -> None:
        """Record that a node may have connections in these buckets."""
        self._change(buckets, lambda ring: ring if node in ring else (*ring, node), now)

    def remove(self, node: NodeName, now: float, buckets: int = ALL) -> None:
        """Record that a node has no connections left in those of these buckets that it does not hold."""
        self._change(buckets, lambda ring: (ring[0], *(other for other in ring[1:] if other != node)), now)

    def rehash(self, *, by_client: bool, now: float) -> None:
        """Change how buckets are computed. A connection may then be in any bucket."""
        if by_client != self.by_client:
            self.by_client = by_client
            for node in sorted(self.nodes(), key=lambda name: (name != self._me, name)):
                self.add(node, ALL, now)

    def _shortened(self, ring: Ring) -> Ring:
        """Drop a node from a ring that has grown too long: a mere guess if there is one, or else the oldest.

        The last holder stays, and so does this node, which would otherwise pass its own connections on.
        """
        if len(ring) <= RING_MAX:
            return ring
        droppable = [node for node in ring[2:] if node != self._me]
        guesses = [node for node in droppable if node in self.draining and not self.draining[node].confirmed]
        dropped = (guesses or droppable)[-1]
        return tuple(node for node in ring if node != dropped)

    def _change(self, buckets: int, change: Callable[[Ring], Ring], now: float) -> None:
        rings: dict[Ring, int] = defaultdict(int)
        for ring, held in self.rings.items():
            changed = self._shortened(change(ring))
            rings[changed if self._me in changed else changed[:1]] |= held & buckets
            rings[ring] |= held & ~buckets
        self.rings = {ring: held for ring, held in rings.items() if held}
        nodes = sorted({node for ring in self.rings for node in ring[1:]})
        self.draining = {node: self.draining.get(node) or Draining(now, now) for node in nodes}


class Placement:
    """The rings of all IPs. `moved` is called after a move, with the last holders of the rings that this node has joined."""

    def __init__(self, me: NodeName, moved: Callable[[IPAddress, Iterable[NodeName], float], None]) -> None:
        self.holders: dict[IPAddress, Holders] = {}
        """The IPs that are shared, or that drain here or behind this node."""
        self.winners: dict[IPAddress, NodeName] = {}
        self.shares: Mapping[IPAddress, Shares] = {}
        self.fresh: dict[IPAddress, int] = {}
        """The buckets whose rings this node has joined. It should have no older connections there, so they need not wait for conntrack."""
        self._me, self._moved = me, moved
        self._last_move: dict[IPAddress, tuple[NodeName, float]] = {}
        """The node that each IP last left, and when."""
        self._weights: dict[NodeName, int] = {}
        self._delayed: frozenset[NodeName] = frozenset()
        self._away: frozenset[NodeName] = frozenset()
        self._followed: Mapping[IPAddress, Shares] = {}
        """The shares that the rings reflect, except for the IPs in `_forgotten`."""
        self._forgotten: set[IPAddress] = set()
        self._newly_shared: set[IPAddress] = set()
        """The IPs that were draining when they got shares, until the new holders have rules."""

    def track(self, address: IPAddress) -> Holders | None:
        """Return the rings of an IP, which begin with its winner; None if it has none."""
        if address not in self.holders and address in self.winners:
            self.holders[address] = Holders(self._me, {self.winners[address]: ALL})
        return self.holders.get(address)

    def won(self, address: IPAddress, winner: NodeName, now: float, *, follow: bool) -> None:
        """Record who announces an IP. If the rings `follow`, it gets all buckets."""
        involved = address in self.holders or self._me in {winner, self.winners.get(address)}
        if follow and involved and self.track(address):
            self._move(address, {winner: ALL}, now)
        last_winner = self.winners.get(address, winner)
        self.winners[address] = winner
        if last_winner == winner:
            return
        # In two quick moves, the last winner may only have waited. It then knows nothing of the connections before it.
        earlier_winner, lost_at = self._last_move.get(address, (winner, now))
        is_quick = now - lost_at < HANDOVER_WAIT_S
        if follow and is_quick and winner == self._me and earlier_winner != winner:
            self._moved(address, [earlier_winner], now)
        self._last_move[address] = (last_winner, now)

    def share(
        self,
        shares: Mapping[IPAddress, Shares],
        delayed: frozenset[NodeName],
        now: float,
        *,
        follow: bool,
        starting: bool,
        away: frozenset[NodeName] = frozenset(),
    ) -> None:
        """Record the shares of all IPs. A speaker that is `starting` takes them to be in effect already.

        The shares of the `delayed` nodes stay as they are; see comebacks.py. Those of them that are `away` may be so for long,
        so they do get the buckets that no other node should serve.
        """
        before = self.shares
        followed = self._followed if (delayed, away) == (self._delayed, self._away) else {}
        self.shares = shares
        self._delayed = delayed
        self._away = away
        self._followed = shares if follow else {}
        forgotten = self._forgotten
        self._forgotten = set()
        if (shares is followed and not forgotten) or not follow:
            return
        for address in before.keys() - shares.keys():
            if address in self.winners:
                self.won(address, self.winners[address], now, follow=True)
            elif before[address].routed and address in self.holders:
                self._unshare(address, now)
        for address, wanted in shares.items():
            if followed.get(address) is wanted and address not in forgotten:
                continue
            if not starting and address in before and not wanted.routed:  # If steering has just begun, it has no rings yet.
                self.holders.setdefault(address, Holders(self._me, before[address].assignment))
            elif not starting:
                self.track(address)
            if wanted.routed:
                self._follow_routed_shares(address, wanted, before.get(address), now)
            else:
                self._follow_shares(address, wanted, now, new=address not in before)

    def _follow_shares(self, address: IPAddress, wanted: Shares, now: float, *, new: bool) -> None:
        self._weights |= wanted.weights
        holders = self.holders.setdefault(address, Holders(self._me, wanted.assignment))
        if new and holders.draining:
            self._newly_shared.add(address)
        if holders.by_client != wanted.by_client:
            self.fresh.pop(address, None)
        holders.rehash(by_client=wanted.by_client, now=now)
        for node in sorted(self._delayed & wanted.assignment.keys()):
            holders.add(node, wanted.assignment[node], now)  # It still accepts the connections that reach it.
        taken = self._without_delayed(wanted, holders)
        if wanted.waiting:  # The share stays with its last holder, the only one that expects it back.
            taken.pop(self._me, None)
        self._move(address, taken, now)

    def _without_delayed(self, wanted: Shares, holders: Holders) -> dict[NodeName, int]:
        """Return the assignment in which the delayed nodes neither gain nor lose buckets, as far as others can serve those."""
        delayed = self._delayed & wanted.weights.keys()
        if not delayed:
            return dict(wanted.assignment)
        others = {node: weight for node, weight in wanted.weights.items() if node not in delayed}
        if not others:
            return {node: buckets for node, buckets in wanted.assignment.items() if node in self._away}
        kept = sum(map(holders.held_by, delayed))
        return {node: buckets & ~kept for node, buckets in wanted.among(others).items()}

    def _follow_routed_shares(self, address: IPAddress, wanted: Shares, before: Shares | None, now: float) -> None:
        """Until nodes share an IP, the router places its connections, so each node may have some in any bucket."""
        self.winners.pop(address, None)
        begins = before is None or address not in self.holders
        self._follow_shares(address, wanted, now, new=False)
        holders = self.holders[address]
        strangers = set(wanted.weights) - {self._me}
        if begins:
            holders.add(self._me, ALL, now)
            self._moved(address, wanted.absent, now)  # They may have served until now.
        elif before is not None:
            strangers -= before.weights.keys()
        if strangers and holders.buckets_of(self._me) == ALL:
            for node in sorted(strangers):
                holders.add(node, ALL, now)
            self._moved(address, strangers, now)

    def _unshare(self, address: IPAddress, now: float) -> None:
        """See is_unshared(). Nodes that get shares again before this one must not count on it in the rings that it does not know."""
        holders = self.holders[address]
        known = holders.buckets_of(self._me)
        self._move(address, {self._me: ALL}, now)
        holders.unshared = ALL & ~known

    def is_unshared(self, address: IPAddress) -> bool:
        """Return whether a BGP IP has lost its shares. Each node then holds all buckets, and the last holders drain."""
        return address not in self.shares and address not in self.winners

    def is_routed(self, address: IPAddress) -> bool:
        """Return whether a BGP IP has shares."""
        return address in self.shares and self.shares[address].routed

    def reached(self, node: NodeName, now: float) -> None:
        """The share of a node that could not be reached so far has stayed here, and now drains."""
        for address in self.shares.keys() & self.holders.keys():
            if self.winners.get(address) == self._me:
                self.holders[address].add(self._me, self.holders[address].buckets_of(node), now)

    def forget(self, address: IPAddress) -> None:
        """Drop an IP that no Service has any more."""
        self.winners.pop(address, None)
        self._last_move.pop(address, None)
        self.holders.pop(address, None)
        if address in self._followed:
            self._forgotten.add(address)

    def expire_fresh(self) -> None:
        """Record that any bucket may have connections here that the rules do not know."""
        self.fresh = {}

    def prune(self, *, everything: bool) -> None:
        """Drop the rings that need no rules."""
        if everything:
            self._followed = {}
        for address in [ip for ip in self.holders if everything or not self.needs_rules(ip)]:
            del self.holders[address]
        self.fresh = {ip: mask & self.holders[ip].contested() for ip, mask in self.fresh.items() if ip in self.holders}
        self._newly_shared &= {ip for ip, holders in self.holders.items() if holders.joining & holders.contested()}

    def needs_rules(self, address: IPAddress) -> bool:
        """Return whether an IP is shared or drains."""
        return address in self.holders and (address in self.shares or bool(self.holders[address].draining))

    def holders_have_rules(self, address: IPAddress) -> bool:
        """Return whether a share may go to its holder at once. One without rules would reset the connections of a third node."""
        return address in self.shares and address not in self._newly_shared

    def shares_without_me(self, address: IPAddress) -> Assignment:
        """Return how the other nodes divide a shared IP in this one's absence."""
        return self.shares[address].among(
            {node: self._weights.get(node, 1) for node in self.holders[address].nodes() - {self._me}}
        )

    def forwarded(self) -> dict[IPAddress, Mapping[NodeName, int | None]]:
        """Return how many connections each node has in the buckets that this one holds; None while they are not counted."""
        found = {
            address: {node: drain.connections for node, drain in holders.draining.items() if holders.drained_by(node, self._me)}
            for address, holders in self.holders.items()
            if not self.is_unshared(address)
        }
        return {address: nodes for address, nodes in found.items() if nodes}

    def _move(self, address: IPAddress, assignment: Assignment, now: float) -> None:
        holders = self.holders[address]
        before, joined = holders.rings, assignment.get(self._me, 0) & ~holders.buckets_of(self._me)
        self.fresh[address] = self.fresh.get(address, 0) | joined
        holders.assign(assignment, now)
        if holders.rings != before:
            self._moved(address, (ring[0] for ring, buckets in before.items() if buckets & joined), now)
