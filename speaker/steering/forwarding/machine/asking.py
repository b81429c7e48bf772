"""Finds out which other nodes have connections to an IP.

What this node does depends on how much it has seen:

    this node                         method                  what it does
    saw the IP come from node a       ask()                   sends a query to a
    has just started                  survey()                sends a query to every speaker
    was partitioned from the others   add_presumed_owners()   works out who would have won the IP without it, and asks that node

A presumed owner normally gets packets even before it answers. on_answer() applies the answers to all three kinds.
The queries are only queued here. The forwarder's next step sends them, and requests no rules while one is open.
"""

from __future__ import annotations

from collections.abc import Collection, Container

from config.model import IPAddress, NodeName
from speaker.decide.time_limits import PATIENCE_S
from speaker.gossip.ring_messages import RingAnswer
from speaker.steering.forwarding.machine.state import ForwardingState
from speaker.steering.forwarding.model.pending_queries import ANSWER_TIMEOUT_S
from speaker.steering.forwarding.ring_state import presumed_owners


class Asker:
    """Queues queries to other speakers, and records their answers in the shared state."""

    def __init__(self, state: ForwardingState) -> None:
        self._state = state

    def ask(self, node: NodeName, addresses: Collection[IPAddress], now: float, wait_s: float = ANSWER_TIMEOUT_S) -> None:
        """Ask a node whether it has connections to these IPs, unless it is known that no answer would come."""
        if self._state.peers.may_answer(node):
            self._state.queries.ask(node, addresses, now + wait_s)

    def survey(self, addresses: Collection[IPAddress], now: float) -> None:
        """Ask every speaker whether its node has connections to these IPs."""
        if not addresses:
            return
        state = self._state
        state.placement.owners.unsurveyed.difference_update(addresses)
        members = state.members
        answering = set(filter(state.peers.will_answer, members))
        for node in answering:
            state.queries.ask(node, addresses, now + PATIENCE_S, survey=True)
        if len(answering) < len(members):  # Some cannot answer, as in the rollout that turns forwarding on.
            self.add_presumed_owners(addresses, now, except_for=answering)

    def add_presumed_owners(self, addresses: Collection[IPAddress], now: float, except_for: Container[NodeName] = ()) -> None:
        """Add the nodes that probably served these IPs in this node's absence to the rings, and ask them to confirm it."""
        state = self._state
        if not addresses or not state.phase.can_forward:
            return
        for presumed in presumed_owners.find_presumed_owners(addresses, state.placement, state.peers):
            if presumed.node not in except_for:
                state.placement.add(presumed.node, presumed.address, presumed.buckets, now)
                self.ask(presumed.node, [presumed.address], now)

    def on_answer(self, answer: RingAnswer, now: float) -> None:
        """Record where a node has connections. If it names further nodes, as in "c drains too", ask those as well."""
        state = self._state
        has_started = state.phase.follows_moves
        if not has_started or answer.node not in state.members:
            return
        further_nodes = state.queries.answered(answer)
        for node, addresses in further_nodes.items():
            self.ask(node, addresses, now)
        state.placement.follow_answer(answer, state.peers, now)
        state.announcement_delays.prolong(answer.still_answered_ips, answer.node, now)
