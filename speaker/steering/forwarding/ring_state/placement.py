"""Tracks which nodes may have connections to each IP, by applying all news about that to the IP's rings.

Example, on node b, when an IP moves there from a. A ring lists the server first, and then the draining nodes:

    call                news                                        ring of every bucket
    follow_decision()   b wins the election                         (b, a)
    follow_answer()     c, which had the IP before a, still drains  (b, a, c)
    (review.py)         c has been dead for its grace period        (b, a)
    follow_answer()     a has no connections left                   (b)
    prune()             no node drains                              none; the IP is no longer *tracked*

With direct server return, the servers come from share_follower.py instead of the election, and the IP is always tracked.

The storage is in ring_table.py, and the deadlines are in drain_expiry.py. Each call marks the IPs that it changes as stale,
for machine/review.py.
"""

from __future__ import annotations

from collections.abc import Container, Mapping

from config.model import IPAddress, NodeName
from speaker.decide.buckets import BucketSet
from speaker.decide.direct_return import Shares
from speaker.decide.plan import Decision
from speaker.decide.reason import Reason
from speaker.gossip.ring_messages import RingAnswer, RingQuery
from speaker.steering.forwarding.model.loader_requests import ConnectionsCounted
from speaker.steering.forwarding.model.rings import Rings
from speaker.steering.forwarding.model.startup import ForwardingPhase
from speaker.steering.forwarding.ring_state.peer_status import PeerStatus
from speaker.steering.forwarding.ring_state.ring_table import RingTable
from speaker.steering.forwarding.ring_state.share_follower import ShareFollower


class Placement(RingTable):
    """A table of rings that follows the news. Call take_moves() after follow_decision() and `share_follower`.follow()."""

    def __init__(self, me: NodeName) -> None:
        super().__init__(me)
        self.share_follower = ShareFollower(me, self)

    @property
    def shares(self) -> Mapping[IPAddress, Shares]:
        """The wanted shares of each IP. So `address in shares` means that the IP uses direct server return."""
        return self.share_follower.wanted

    def is_routed(self, address: IPAddress) -> bool:
        """Return whether an IP's rings follow from the shares of BGP, present or former."""
        shares = self.shares.get(address)
        return self.is_formerly_routed(address) if shares is None else shares.routed

    def is_formerly_routed(self, address: IPAddress) -> bool:
        """Return whether direct server return was turned off for a BGP IP. It then has no owner, or is still `ending`.

        Each node then takes itself for the server, and serves what the router sends it.
        """
        return address not in self.shares and (address not in self.owners.by_ip or address in self.share_follower.ending)

    def needs_rules(self, address: IPAddress) -> bool:
        """Return whether an IP needs forwarding rules: it has direct server return, or a node is draining."""
        rings = self.rings.get(address)
        return rings is not None and (address in self.shares or rings.is_draining)

    def is_starting(self, address: IPAddress) -> bool:
        """Return whether an IP has just got direct server return, and some node that serves it has no rules for it yet."""
        starting = self.share_follower.starting
        return bool(starting) and address in starting

    # New servers

    def follow_decision(
        self, decision: Decision, with_shares: Container[IPAddress], phase: ForwardingPhase, now: float
    ) -> None:
        """Apply an election result: the winner gets the IPs' new connections, and the previous owner drains its old ones.

        For an IP with direct server return (`with_shares`), only the owner is recorded: its connections follow the shares.
        """
        winner = decision.winner
        if winner is None:
            return
        won_but_waits = winner == self._me and decision.announce is None  # For example, until kube-proxy is ready.
        self.mark_stale(decision.addresses)
        for address in decision.addresses:
            if winner == self._me and not phase.has_plan:  # This is the speaker's first round of elections.
                self.owners.won_at_start(address)
            if won_but_waits:  # The IP is still with its last owner.
                self.owners.waiting.add(address)
                continue
            self.owners.waiting.discard(address)
            follows_owner = address not in with_shares and address not in self.share_follower.ending
            if phase.follows_moves and follows_owner:  # Forwarding works here, and has started.
                self._move_to_winner(address, winner, decision, now)
            self.owners.set_owner(address, winner, now)

    def _move_to_winner(self, address: IPAddress, winner: NodeName, decision: Decision, now: float) -> None:
        """Make an election's winner the server of all buckets. It needs care if the winner is in the ring unconfirmed.

        1. This node, a, hears no other node for a while. It presumes that b has taken over, and adds b as unconfirmed.
        2. Contact returns, and b wins the election. Does b have rules? That depends on why a has lost:

            a is unhealthy, or waits after an outage   a was really away, so b has served. a keeps forwarding to b.
            any other reason                           b may never have had the IP. a waits until b reports its rules.
        """
        lost_by_own_outage = decision.reason is Reason.NODE_UNHEALTHY or decision.has_preempt_delay
        if not lost_by_own_outage:
            self.remove_if_unconfirmed(winner, address, now)  # It enters the ring anew, as a server without rules.
        self.assign_all(address, winner, now)

    def follow_poll(self, poll: RingQuery, now: float) -> None:
        """Record, from another speaker's periodic poll, the buckets for which it has loaded forwarding rules."""
        for address, buckets in poll.buckets_by_ip.items():
            if rings := self.edit(address):
                rings.record_poll(poll.node, buckets, now)

    def handed_over(self) -> None:
        """Count the new owners' rules as loaded, because this speaker is stopping and they have announced its IPs.

        A poll would normally say so, but a speaker that has left memberlist is not polled.
        """
        self.mark_all_stale()
        for address, rings in self.rings.items():
            if address not in self.shares:
                rings.assume_server_rules()

    # Nodes that drain

    def add(self, node: NodeName, address: IPAddress, buckets: BucketSet, now: float) -> None:
        """Record that a node may have connections to an IP in these buckets. Another node is unconfirmed until it answers."""
        if rings := self.track(address):
            rings.add(node, buckets, now)

    def reached(self, node: NodeName, now: float) -> None:
        """Record that another node has just become reachable, so that its share can be forwarded to it.

        Until now, this node has served that share itself for the IPs whose packets come here. So it drains those buckets.
        """
        for address in self.shares.keys() & self.rings.keys():
            if self.shares[address].routed or self.owners.by_ip.get(address) == self._me:
                self.add(self._me, address, self.rings[address].buckets_of(node), now)

    def follow_answer(self, answer: RingAnswer, peers: PeerStatus, now: float) -> None:
        """Record where a node reports having connections. Its answer also covers draining nodes that have no speaker."""
        for address, buckets in answer.buckets_by_ip.items():
            known = self.rings.get(address)
            if known is not None and answer.node not in known.drains and not buckets - known.held_by(answer.node):
                continue  # The node names only buckets that it is known to hold.
            if self.is_formerly_routed(address):  # It gets new connections on every node, so no node can tell which are old.
                continue
            if not peers.serves_tcp(answer.node, address, self.shares.get(address)):  # A failed node must not rejoin a ring.
                continue
            if rings := self.track(address):
                rings.record_answer(answer.node, buckets, answer.connections.get(str(address)), now)
                is_previous_owner = answer.node in rings.drains and address not in self.shares
                if is_previous_owner:  # Drop presumed owners: a wrong one has no rules, and would keep this owner's packets.
                    rings.remove_unconfirmed(now)
        self._add_nodes_without_speaker(answer, peers, now)

    def _add_nodes_without_speaker(self, answer: RingAnswer, peers: PeerStatus, now: float) -> None:
        """Record the draining nodes that an answer reports second-hand, because they have no speaker to answer for them."""
        for node, buckets_by_ip in answer.absent_buckets.items():
            if node in peers.table.members:
                continue
            for address, buckets in buckets_by_ip.items():
                rings = self.edit(address)
                if rings is not None and peers.serves_tcp(node, address, self.shares.get(address)):
                    rings.add_confirmed(node, buckets, now)

    def follow_count(self, counted: ConnectionsCounted, handing_over: Container[IPAddress], now: float) -> bool:
        """Record this node's connection counts from conntrack. Return whether it has just finished draining some IP.

        `handing_over` has the lost IPs for which this node still answers ARP, and so may get more connections.
        """
        has_finished = False
        for address, counts in counted.counts.items():
            if rings := self.edit(address):
                has_finished |= rings.record_count(counts, counted.began, now, still_announces=address in handing_over)
        return has_finished

    # Cleaning up

    def expire_fresh(self) -> None:
        """Require all local connections to be copied from conntrack again, because the nftables sets were lost."""
        self.mark_all_stale()
        for rings in self.rings.values():
            rings.expire_fresh()

    def prune(self, address: IPAddress) -> Rings | None:
        """Stop tracking an IP if it needs no rules, and note whether its shares are now established. Return its rings."""
        rings = self.rings.get(address)
        if rings is not None and not rings.is_draining and address not in self.shares:
            del self.rings[address]
            rings = None
        self.share_follower.prune(address)
        return rings

    def forget(self, address: IPAddress) -> None:
        """Drop an IP that no Service has any more."""
        self.owners.forget(address)
        self.edit(address)  # This marks it stale, so that the review removes its policy.
        self.rings.pop(address, None)
        self.share_follower.forget(address)

    def forget_rings(self) -> None:
        """Forget which nodes have connections to any IP, because this node cannot forward."""
        self.mark_all_stale()
        self.rings.clear()
        self.share_follower.forget_all()
