"""Follows the moves of IPs between nodes that the elections and direct server return decide.

Example: an election moves an IP from node a to this node. After storing the new snapshot, decided() takes four steps:

1. _follow_elections() records that this node holds the IP's buckets, and that a drains them.
2. follow_shares() does the same for IPs with direct server return, of which only some buckets move.
3. _ask_previous_servers() asks a who has connections.
4. _prepare_to_announce() delays the gratuitous ARP until rules forward a's packets.

One case needs time. Node c was declared dead, this node served c's share, and now c rejoins memberlist. c may have noticed
nothing, and would reset the connections that this node accepted in its place. So c's share is *frozen* for a moment, which
means that its buckets do not move, while follow_rejoined_nodes() tells c of those connections.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping

from config.model import IPAddress, NodeName, ServiceKey
from speaker.decide.direct_return import Shares
from speaker.decide.plan import Decision
from speaker.decide.reason import Reason
from speaker.decide.world import World
from speaker.steering.forwarding.machine import reports
from speaker.steering.forwarding.machine.asking import Asker
from speaker.steering.forwarding.machine.state import ForwardingState
from speaker.steering.forwarding.ring_state.frozen_shares import RejoinDelays, frozen_shares_in
from speaker.steering.forwarding.ring_state.peer_status import PeerStatus

type Change = tuple[ServiceKey, Decision | None, Decision | None]
"""A Service with its previous election result and its new one. A result's `announce` is set only if this node announces."""

type _NewlyWon = dict[IPAddress, Decision | None]
"""The IPs that this node is about to announce, each with its previous election result."""


class MoveFollower:
    """Applies election results and shares to the shared state, and queues the queries that each move needs."""

    def __init__(self, state: ForwardingState, asker: Asker) -> None:
        self._state = state
        self._asker = asker
        self.rejoin_delays = RejoinDelays()
        """The nodes that are back after being declared dead, and until when the share of each is frozen."""

    def decided(self, world: World, changes: Collection[Change], shares: Mapping[IPAddress, Shares], now: float) -> None:
        """Apply a batch of election results. `shares` has every IP with direct server return."""
        self._follow_cluster(world, shares, now)
        newly_won = self._follow_elections(changes, shares, now)
        self.follow_shares(shares, now)
        if self._state.phase.can_forward:
            self._prepare_to_announce(newly_won, now)

    def _follow_cluster(self, world: World, shares: Mapping[IPAddress, Shares], now: float) -> None:
        """Store the new snapshot of the cluster, and note which nodes have rejoined or been deleted."""
        state = self._state
        before = state.world.cluster
        if state.phase.has_plan and shares:  # During the first round of elections, every node would seem to rejoin.
            self.rejoin_delays.follow(before.health, world.cluster.health, now)
        if world.cluster.nodes is not before.nodes:
            state.placement.share_follower.forget_deleted_nodes(world.cluster.nodes)
        if world.cluster is not before or world.links is not state.world.links:
            state.placement.mark_all_stale()
        state.peers = PeerStatus(state.peers.table, world)
        state.neighbors.update(world)

    def _follow_elections(self, changes: Collection[Change], shares: Mapping[IPAddress, Shares], now: float) -> _NewlyWon:
        """Give each IP's buckets to its winner, and return the IPs that this node is about to announce."""
        state = self._state
        service_ips = state.world.sharers.keys()
        newly_won: _NewlyWon = {}
        for _service, before, after in changes:
            previous_ips = before.addresses if before else ()
            state.placement.mark_stale(previous_ips)
            for address in previous_ips:
                if address not in service_ips:
                    state.placement.forget(address)
            if after is None:
                continue
            state.placement.follow_decision(after, shares, state.phase, now)
            was_announced = before is not None and before.announce is not None
            if after.announce is not None and not was_announced:
                newly_won |= dict.fromkeys(after.announce.addresses, before)
        return newly_won

    def follow_shares(self, shares: Mapping[IPAddress, Shares], now: float) -> None:
        """Give the buckets of each IP with direct server return to the nodes that have a share, and follow up all moves."""
        state = self._state
        frozen = frozen_shares_in(state.world, self.rejoin_delays.until)  # The nodes that have rejoined, or are restarting.
        state.placement.share_follower.follow(shares, frozen, state.phase, now)
        self._ask_previous_servers(now)

    def _ask_previous_servers(self, now: float) -> None:
        """Query the nodes from which this node has just gained buckets."""
        state = self._state
        ips_by_servers: dict[frozenset[NodeName], set[IPAddress]] = defaultdict(set)
        for address, last_servers in state.placement.take_moves().items():
            state.poll_at = now
            ips_by_servers[frozenset(last_servers)].add(address)
        for nodes, addresses in ips_by_servers.items():
            for node in nodes:
                self._asker.ask(node, addresses, now)

    def _prepare_to_announce(self, newly_won: _NewlyWon, now: float) -> None:
        """Delay the announcement of each newly won IP to which another node has, or may have, connections."""
        state = self._state
        # This node has not seen who served an IP before if it was partitioned, or if it won the IP during its start.
        after_partition = [ip for ip, before in newly_won.items() if before and before.reason is Reason.ISOLATED]
        self._asker.add_presumed_owners(after_partition, now)
        won_at_start = state.placement.owners.unsurveyed.intersection(newly_won)

        for address, before in newly_won.items():
            # All speakers are also asked about an IP in the previous speaker's rules, and may not have answered yet.
            has_unknown_ring = address in won_at_start or address in state.inherited.in_rules
            if has_unknown_ring or state.placement.needs_rules(address):
                state.announcement_delays.delay(address, now, is_failover=self._has_winner_failed(before, address))
        if state.phase.has_plan:  # Otherwise takeover.py asks, when the first round of elections is complete.
            self._asker.survey(won_at_start, now)

    def _has_winner_failed(self, decision: Decision | None, address: IPAddress) -> bool:
        """Return whether the other node that won this earlier election can no longer serve the IP."""
        state = self._state
        if decision is None or decision.winner is None or decision.winner == state.me:
            return False
        return state.peers.fault(decision.winner, address, state.placement.shares.get(address)) is not None

    def follow_rejoined_nodes(self, now: float) -> None:
        """Tell each rejoined node of the connections that this node accepted in its place, and then give its share back."""
        if not self.rejoin_delays.until:
            return
        state = self._state
        shares = state.placement.shares
        if rejoined := self.rejoin_delays.take_due(now):  # This also ends the delays that are over.
            state.outbox += reports.answers(state, rejoined, shares, now)
        self.follow_shares(shares, now)
