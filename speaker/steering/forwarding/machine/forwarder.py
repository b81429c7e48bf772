"""The state machine of connection forwarding: decides which rules to load, what to ask other speakers, and when to announce.

When an IP moves from node a to this node, the calls are:

    moves.decided()   records that a now drains, queues a query to a, and delays the IP's announcement
    step()            sends the query, and requests no rules while the answer is missing
    received()        records a's answer, and queries any further nodes that the answer names
    step()            requests rules that forward unknown packets to those nodes
    follow_kernel()   records that the rules are loaded
    step()            lets the announcement go out, and from then on polls a until its connections have ended

On node a, the same class answers the query, requests rules that recognise a's connections, and has them counted.

Each input goes to the part that handles it, which updates the shared `state`. step() then derives all outputs from that state.
Nothing here does I/O. The *loader* runs nft and reads conntrack on this class's request.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from config.model import IPAddress, ServiceKey
from speaker.decide.buckets import BucketSet
from speaker.decide.peer_table import PeerTable
from speaker.decide.plan import Plan
from speaker.decide.world import World
from speaker.gossip.ring_messages import Message, Outbox, RingQuery
from speaker.steering.forwarding.machine import reports
from speaker.steering.forwarding.machine.answering import Answerer
from speaker.steering.forwarding.machine.asking import Asker
from speaker.steering.forwarding.machine.move_follower import MoveFollower
from speaker.steering.forwarding.machine.partitions import PartitionFollower
from speaker.steering.forwarding.machine.state import ForwardingState
from speaker.steering.forwarding.machine.takeover import take_over
from speaker.steering.forwarding.model import loader_requests
from speaker.steering.forwarding.model.draining import POLL_INTERVAL_S
from speaker.steering.forwarding.model.next_hops import Policies
from speaker.steering.forwarding.model.startup import TRANSITIONS, ForwardingPhase, PhaseEvent
from speaker.steering.forwarding.model.tunnel import TunnelState

NEXT_BATCH_S: Final = 0.5
"""How long to wait for a batch of shares that is expected. None comes once the speaker has begun to stop."""


class Forwarder:
    """Decides which nftables rules to load and which messages to send.

    The inputs are the methods below, and those of `moves` and `partitions`. Call step() after every input and at wake_at().
    Give its result to the loader, and send the messages of take_outbox().
    """

    def __init__(self, world: World, plan: Plan, peers: PeerTable) -> None:
        self.state = ForwardingState(world, peers)
        self._shares_due_by = 0.0
        """Until when the review waits for the next batch of shares."""
        self._asker = Asker(self.state)
        """Asks other speakers where they have connections."""
        self.answerer = Answerer(self.state, self._asker)
        """Tells other speakers where this node has connections."""
        self.moves = MoveFollower(self.state, self._asker)
        """Handles the moves that this node sees: elections and new shares."""
        self.partitions = PartitionFollower(self.state, self._asker, plan)
        """Handles the moves that this node misses while it is partitioned."""
        self._to_purge: set[IPAddress] = set()
        """The IPs whose closed conntrack entries are to be deleted, because a draining node has failed."""

    # Inputs

    def advance(self, event: PhaseEvent, now: float) -> None:
        """Apply an event to the start-up phase, and start or stop forwarding if the new phase requires it."""
        state = self.state
        before = state.phase
        after = TRANSITIONS[event].get(before, before)
        state.phase = after
        if event is PhaseEvent.UPDATES_FAIL:  # nft rejects the rules, so waiting for them would only prolong an outage.
            state.announcement_delays.end_all()

        stops = before.can_forward and not after.can_forward
        resumes = before is ForwardingPhase.OFF and after.can_forward
        starts = after.follows_moves and not before.follows_moves  # It can forward, and has run every election once.
        if stops:
            state.placement.forget_rings()
        if resumes:  # The node may have accepted connections meanwhile. The value None makes the loader read conntrack again.
            state.inherited.with_connections = None
        if starts:
            self.moves.follow_shares(state.placement.shares, now)
            take_over(state, self._asker, now)  # Finds out who has connections from before the start.
            if not state.inherited.in_rules:
                self.advance(PhaseEvent.NO_INHERITED_RULES, now)

    def services_changed(self, world: World, services: Iterable[ServiceKey]) -> None:
        """Have the rules for these Services' IPs reviewed. They depend on ports and endpoints, which no election shows."""
        for key in services:
            if key in world.services:
                self.state.placement.mark_stale(world.services[key].addresses)

    def expect_shares(self, now: float, *, in_bulk: bool) -> None:
        """Record whether many more shares follow at once. Rules for the old ones would only delay the right rules."""
        self._shares_due_by = now + NEXT_BATCH_S if in_bulk else 0.0

    def received(self, message: Message, now: float) -> None:
        """Handle a query or an answer of another speaker."""
        if isinstance(message, RingQuery):
            self.answerer.on_query(message, now)
        else:
            self._asker.on_answer(message, now)

    def follow_tunnel(self, tunnel: TunnelState, now: float) -> None:
        """Apply a new state of the tunnel, which may reach more nodes."""
        newly_reachable = self.state.neighbors.follow_tunnel(tunnel)
        self.state.placement.mark_all_stale()
        for node in newly_reachable:
            self.state.placement.reached(node, now)

    def follow_kernel(self, result: loader_requests.LoaderResult, now: float) -> None:
        """Apply a result of the loader."""
        state = self.state
        match result:
            case loader_requests.RulesFound():  # The previous speaker has left them.
                state.inherited.in_rules = result.named
            case loader_requests.ConnectionsFound():  # They are from before this speaker's start.
                state.inherited.with_connections = result.addresses
            case loader_requests.RulesLoaded():
                self._rules_changed(result, now)
            case loader_requests.RulesLost():  # Another program has deleted the table.
                self._rules_changed(loader_requests.RulesLoaded(), now)  # No policy is in effect.
                state.placement.expire_fresh()  # This node's connections must be copied from conntrack to the rules again.
            case loader_requests.ConnectionsCounted():
                has_finished_draining = state.placement.follow_count(result, state.planned_moves, now)
                if has_finished_draining:
                    state.poll_at = now

    def _rules_changed(self, loaded: loader_requests.RulesLoaded, now: float) -> None:
        """Record the rules that are now in the kernel. They replace any rules of the previous speaker."""
        state = self.state
        state.loaded = loaded
        state.inherited.in_rules = frozenset()
        self.advance(PhaseEvent.NO_INHERITED_RULES, now)
        state.poll_at = now

    # Outputs

    def step(self, now: float, *, cut_off: bool = False) -> loader_requests.LoaderRequest:
        """Bring the rings up to date, queue the messages that are due, and return the nftables and conntrack work to do.

        `cut_off` says that this node hears no other host, so that their silence does not show that they have failed.
        """
        state = self.state
        self.answerer.retry_deferred(now)

        self.partitions.step(now)
        self.moves.follow_rejoined_nodes(now)
        self._review(now, cut_off=cut_off)

        self._send_queries(now)
        state.policies = self._policies()

        # Release what has waited for rules that are loaded by now.
        state.announcement_delays.follow_stand_ins(state.peers.can_stand_in)
        state.announcement_delays.step(state.policies, state.loaded, now)
        self.answerer.answer_for_loaded_rules(now)

        if now >= state.poll_at and state.review.draining and not self.is_behind:
            state.poll_at = now + POLL_INTERVAL_S
            state.outbox += reports.periodic_messages(state, now)
        return self._loader_request()

    @property
    def is_behind(self) -> bool:
        """Whether some IPs have changed, and wait for a step."""
        return bool(self.state.placement.stale)

    def _next_review_at(self, now: float) -> float:
        """Return when to review the stale IPs. An announcement that waits for its rules does not wait for more shares too."""
        may_wait = self.is_behind and not self.state.announcement_delays.until
        return max(now, self._shares_due_by) if may_wait else now

    def _review(self, now: float, *, cut_off: bool) -> None:
        """Take failed and silent draining nodes out of the rings, and update the policies of the IPs that have changed."""
        state = self.state
        if now >= self._next_review_at(now):
            self._to_purge |= state.review.step(state.peers, now, cut_off=cut_off)
        if state.phase.has_plan:  # The connections to an IP with rings are tracked there, and no longer count as inherited.
            state.inherited.forget_connections_to(state.placement.rings)

    def _send_queries(self, now: float) -> None:
        """Queue the queries that are due. Give all up if a delayed announcement cannot wait any longer for its rules."""
        state = self.state
        give_up_at = state.announcement_delays.load_by(state.inherited.in_rules)
        state.outbox += state.queries.take_due(state.members, give_up_at, now)

    def _policies(self) -> Policies | None:
        """Return how to forward each IP; None while an election, an answer or a review is missing."""
        state = self.state
        if not state.phase.has_plan or state.queries.awaited or self.is_behind:
            return None
        return dict(state.review.policies)

    def _loader_request(self) -> loader_requests.LoaderRequest:
        state = self.state
        has_cluster_snapshot = bool(state.world.cluster.nodes)
        must_read_conntrack = has_cluster_snapshot and state.inherited.with_connections is None
        service_ips = state.world.sharers.keys()
        delayed_ips = state.announcement_delays.until.keys()
        purge_now = set() if self.is_behind else self._to_purge - delayed_ips  # Rules and announcements are more urgent.
        self._to_purge -= purge_now
        return loader_requests.LoaderRequest(
            policies=state.policies,
            # In its `fresh` buckets, this node has no older connections that the loader would have to copy from conntrack.
            fresh=dict(state.review.fresh),
            to_count=self.to_count(),
            to_look_up=service_ips if must_read_conntrack else None,
            to_purge=purge_now,
        )

    def to_count(self) -> dict[IPAddress, BucketSet]:
        """Return, by IP, the hash buckets in which to count this node's draining connections, once its rules are loaded."""
        state = self.state
        if state.policies is None:
            return {}
        if state.is_all_loaded():
            return dict(state.review.drained_here)
        return {ip: buckets for ip, buckets in state.review.drained_here.items() if state.is_loaded(ip)}

    def take_outbox(self) -> Outbox:
        """Return and clear the queued messages to other speakers."""
        outbox = self.state.outbox
        self.state.outbox = []
        return outbox

    def wake_at(self, stepped_at: float) -> float | None:
        """Return when the next step() is due."""
        state = self.state
        if self.is_behind:
            return self._next_review_at(stepped_at)
        times = [
            *state.announcement_delays.until.values(),
            *state.queries.wake_times(),
            *state.review.wake_times(),
            *self.moves.rejoin_delays.wake_times(),
        ]
        if state.review.draining:
            times.append(state.poll_at)
        return min(times, default=None)
