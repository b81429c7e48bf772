"""Direct server return: moves an IP's buckets between nodes when their shares change.

An IP's Shares have `weights`, which are the serving nodes, and an `assignment`, which is each one's buckets. Example in
layer 2, where node a is the owner and b has an equal weight. A ring lists the server first, and then the draining nodes:

    event                           rings of a's half   rings of b's half
    before                          (a)                 (a)
    direct server return begins     (a)                 (b, a)
    a has drained                   (a)                 (b)
    direct server return ends       (a)                 (a, b)

A BGP IP is called *routed*, and has an owner only if layer 2 announces it too. Without shares, the router's ECMP chooses each
connection's node, so any node may have connections in any bucket. The second row is then (a, b) and (b, a).
"""

from __future__ import annotations

from collections.abc import Container, Mapping
from collections.abc import Set as AbstractSet

from config.model import IPAddress, NodeName
from speaker.decide.buckets import ALL
from speaker.decide.direct_return import Shares
from speaker.steering.forwarding.model.differences import changed_ips
from speaker.steering.forwarding.model.rings import Rings
from speaker.steering.forwarding.model.startup import ForwardingPhase
from speaker.steering.forwarding.ring_state.frozen_shares import FrozenShares
from speaker.steering.forwarding.ring_state.ring_table import RingTable


class ShareFollower:
    """Keeps the rings in `table` in line with the shares of the IPs that use direct server return."""

    def __init__(self, me: NodeName, table: RingTable) -> None:
        self.wanted: Mapping[IPAddress, Shares] = {}
        """The latest shares of each IP that uses direct server return."""
        self.starting: set[IPAddress] = set()
        """The IPs that got direct server return while a node was draining, until their new servers have loaded rules."""
        self.ending: set[IPAddress] = set()
        """The IPs of both BGP and layer 2 whose shares have ended, while nodes drain. Routers still send to any node."""
        self.last_weights: dict[NodeName, int] = {}
        """Each node's weight in the last shares that it was part of, for presumed_owners.py."""
        self._me = me
        self._table = table
        self._frozen = FrozenShares()
        self._unapplied: dict[IPAddress, None] = {}
        """The IPs whose rings may not reflect their shares, as an ordered set."""

    def follow(self, shares: Mapping[IPAddress, Shares], frozen: FrozenShares, phase: ForwardingPhase, now: float) -> None:
        """Apply the shares that have changed. `frozen` has the nodes that cannot update their rules, and so keep their buckets.

        `shares` and its values stay the same objects until they change, so they are compared by identity.
        """
        before = self.wanted
        self.wanted = shares
        if frozen != self._frozen:
            self._frozen = frozen
            self.forget_all()
        if not phase.can_forward:
            self.forget_all()
            return
        self._unapplied |= dict.fromkeys(changed_ips(before, shares))
        for address in list(self._unapplied):
            del self._unapplied[address]
            wanted = shares.get(address)
            previous = before.get(address)
            if wanted is None:
                if previous is not None:
                    self._end(address, previous, now)
                continue
            if self.ending:
                self.ending.discard(address)
            # Until the speaker has run all elections once (`has_plan`), shares are new only because it has just started.
            was_just_turned_on = previous is None and phase.has_plan
            if was_just_turned_on:
                self._table.track(address)  # The owner holds all buckets at first, so it drains those that it loses now.
            if wanted.routed:
                self._follow_routed(address, wanted, previous, now)
            else:
                self._follow_layer2(address, wanted, previous, now)

    def _follow_layer2(self, address: IPAddress, wanted: Shares, previous: Shares | None, now: float) -> None:
        rings = self._table.rings.get(address)
        if previous is None and rings is not None and rings.is_draining:
            self.starting.add(address)
        self._assign_buckets(address, wanted, now)

    def _follow_routed(self, address: IPAddress, wanted: Shares, previous: Shares | None, now: float) -> None:
        if not wanted.announced:
            self._table.owners.forget(address)
        was_tracked = address in self._table.rings
        rings = self._assign_buckets(address, wanted, now)
        if previous is None or not was_tracked:  # So far the router has chosen the nodes, so all drain in every bucket.
            rings.add(self._me, ALL, now)
            self._table.record_move(address, to_query=wanted.absent)  # They get no share, but may have served until now.
            self._add_to_all_rings(wanted.weights.keys(), address, now)
        else:  # A node that had no share before has served what the router sent it, in any bucket.
            self._add_to_all_rings(wanted.weights.keys() - previous.weights.keys(), address, now)

    def _add_to_all_rings(self, nodes: AbstractSet[NodeName], address: IPAddress, now: float) -> None:
        """Record that the other `nodes` may have connections in every bucket of an IP, and have them queried."""
        rings = self._table.rings[address]
        # This node stores only the rings that it is in. Unless it is in all, it waits for those nodes to report themselves.
        if rings.buckets_of(self._me) != ALL:
            return
        others = sorted(nodes - {self._me})
        for node in others:
            rings.add(node, ALL, now)
        if others:
            self._table.record_move(address, to_query=others)

    def _assign_buckets(self, address: IPAddress, wanted: Shares, now: float) -> Rings:
        """Give each node the buckets of its share, as far as it is ready for them. Return the IP's rings."""
        self.last_weights |= wanted.weights
        rings = self._table.rings.get(address)
        if rings is None:
            rings = Rings(self._me, wanted.assignment, by_client=wanted.by_client)
            self._table.put(address, rings)
        rings.rehash(by_client=wanted.by_client, now=now)  # It matters only if the hash has changed between client IP and port.
        for node in sorted(self._frozen.nodes & wanted.assignment.keys()):
            rings.add(node, wanted.assignment[node], now)  # A frozen node still accepts the connections that reach it.
        assignment = self._frozen.assignment(wanted, rings)  # As wanted, except that frozen nodes keep their buckets.
        if wanted.waiting:  # Until kube-proxy is ready here, this node's share stays with its last server.
            assignment.pop(self._me, None)
        self._table.assign(address, assignment, now)
        return rings

    def _end(self, address: IPAddress, ended: Shares, now: float) -> None:
        """End direct server return for an IP: new connections go to its layer 2 owner, or stay where the router sends them."""
        rings = self._table.edit(address)
        owner = self._table.owners.by_ip.get(address)
        if owner is not None and not ended.announced:
            self._table.remove_if_unconfirmed(owner, address, now)  # The owner may have no rules.
            self._table.assign_all(address, owner, now)
        elif ended.routed and rings is not None:
            if ended.announced:
                self.ending.add(address)
            last_servers = rings.end_routed_shares(now)  # This node now holds all buckets.
            self._table.record_move(address, to_query=last_servers)

    # Cleaning up

    def prune(self, address: IPAddress) -> None:
        """Drop an IP from `starting` if its new servers have all loaded their rules, and from both sets if it is untracked."""
        if not self.starting and not self.ending:
            return
        rings = self._table.rings.get(address)
        if rings is None:
            self.ending.discard(address)
        if rings is None or not rings.awaits_server_rules:
            self.starting.discard(address)

    def forget_deleted_nodes(self, nodes: Container[NodeName]) -> None:
        """Drop the last weights of all but these nodes."""
        self.last_weights = {node: weight for node, weight in self.last_weights.items() if node in nodes}

    def forget(self, address: IPAddress) -> None:
        """Record that an IP's rings no longer reflect its shares. If it still has any, follow() applies them again."""
        if address in self.wanted:
            self._unapplied[address] = None

    def forget_all(self) -> None:
        """Do as forget() for every IP."""
        self._unapplied = dict.fromkeys(self.wanted)
