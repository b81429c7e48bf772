"""Answers other speakers' queries, which ask in which buckets of some IPs this node has connections.

    kind of query   its sender
    join query      takes buckets over, and waits for the answer before it loads rules
    survey          has just started, and sends a join query to every speaker
    poll            has loaded its rules, and asks periodically whether this node still drains

Normally the answer goes out at once. But an answer makes the sender forward packets here, and a speaker that has just started
may not be ready for them. It then *defers* the query, and tries it again at each step. There are two reasons to defer:

1. This speaker knows too little yet. The whole query waits; see _can_answer().
2. The node has connections to an IP from before this speaker's start, and needs rules for them. Only that IP waits.
   Example: b asks about 192.0.2.10. Once it has the answer, b sends this node the packets of all other nodes in the ring too.
   So this node first asks b who those are, then loads rules that pass their packets on, and only then answers.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from config.model import IPAddress
from speaker.decide.buckets import ALL
from speaker.gossip.ring_messages import RingQuery
from speaker.steering.forwarding.machine import reports
from speaker.steering.forwarding.machine.asking import Asker
from speaker.steering.forwarding.machine.state import ForwardingState
from speaker.steering.forwarding.model.startup import ForwardingPhase

DEFERRED_MAX: Final = 256
"""How many queries can wait for an answer from this speaker. Their senders repeat any that are dropped."""


class Answerer:
    """Puts the answer to each query into the outbox of the shared state, at once or when this node is ready."""

    def __init__(self, state: ForwardingState, asker: Asker) -> None:
        self.deferred: deque[RingQuery] = deque(maxlen=DEFERRED_MAX)
        """The queries that this speaker cannot answer yet."""
        self._state = state
        self._asker = asker
        self._awaiting_rules: set[IPAddress] = set()
        """The IPs about which this speaker says nothing until their rules are loaded (reason 2)."""

    def on_query(self, query: RingQuery, now: float) -> None:
        """Answer a query, or defer all or part of it."""
        state = self._state
        if state.phase is ForwardingPhase.OFF:
            return
        if not self._can_answer(query):
            self.deferred.append(query)
            return
        if not query.survey:  # A survey goes to every node, and so is no sign that clients have come to this one.
            self._drain_inherited_connections(query, now)
        if query.is_poll:
            state.placement.follow_poll(query, now)  # Records that the sender's rules are loaded.

        later = [ip for ip in query.buckets_by_ip if ip in self._awaiting_rules]
        at_once = [ip for ip in query.buckets_by_ip if ip not in self._awaiting_rules]
        if later:  # These are kept as a join query, so that a retry does not record the same poll again.
            self.deferred.append(RingQuery(query.node, tuple(map(str, later)), joining=True))
        is_all_deferred = bool(later) and not at_once
        if not is_all_deferred:
            prolonged = state.planned_moves.prolong(at_once, query.node, now) if query.waiting else []
            state.outbox += reports.answers(
                state, [query.node], at_once, now, is_join_query=not query.is_poll, still_answered=tuple(map(str, prolonged))
            )

    def _can_answer(self, query: RingQuery) -> bool:
        """Return whether this speaker knows enough to answer (reason 1)."""
        state = self._state
        if not state.phase.has_plan:  # Its first round of elections is still running.
            return False
        if query.node not in state.members:  # A query can arrive before the news of its sender's join.
            return False
        has_read_conntrack = state.inherited.with_connections is not None
        if not has_read_conntrack and not query.survey:  # The answer would deny connections that this node has.
            return False
        if state.phase is ForwardingPhase.TAKING_OVER:
            # The previous speaker's rules are still in effect, and may not pass on the packets that an answer attracts.
            # So answer only a sender whose own answer this speaker awaits: two starting speakers must not block each other.
            return bool(state.queries.unanswered_by(query.node))
        return True

    def _drain_inherited_connections(self, query: RingQuery, now: float) -> None:
        """Begin to drain the queried IPs to which this node has connections from before the speaker's start (reason 2)."""
        state = self._state
        with_inherited_connections = query.buckets_by_ip.keys() & (state.inherited.with_connections or ())
        for address in with_inherited_connections:
            state.placement.add(state.me, address, ALL, now)
            rings = state.placement.rings.get(address)
            drains_here = rings is not None and rings.own_drain is not None  # A node does not drain buckets that it holds.
            if drains_here:
                self._awaiting_rules.add(address)
                self._asker.ask(query.node, [address], now)
        state.inherited.forget_connections_to(self._awaiting_rules)

    def retry_deferred(self, now: float) -> None:
        """Try each deferred query once more."""
        for _ in range(len(self.deferred)):
            self.on_query(self.deferred.popleft(), now)

    def answer_for_loaded_rules(self, now: float) -> None:
        """Send the answers that have waited for rules which are loaded now."""
        loaded = set(filter(self._state.is_loaded, self._awaiting_rules))
        if loaded:
            self._awaiting_rules -= loaded
            self.retry_deferred(now)
