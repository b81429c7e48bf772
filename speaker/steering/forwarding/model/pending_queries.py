"""Tracks the queries to other speakers that must be answered before this node loads its forwarding rules.

Example: an IP moved from node a to node b a minute ago, and now moves to this node, which knows only about b. It asks b,
whose answer names a as still draining, and then it asks a. Rules that were loaded earlier would leave a out, and this node
would reset a's connections.

    ask()        opens a query to a node, or adds IPs to the open one
    take_due()   sends it, and repeats it every RESEND_S
    answered()   ticks off the IPs in an answer, and returns whom to ask next
    take_due()   closes it once all IPs are ticked off, its deadline has passed, or its node has left memberlist
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Container, Iterable
from dataclasses import dataclass, field
from typing import Final

from config.model import IPAddress, NodeName
from speaker.gossip.ring_messages import Outbox, RingAnswer, RingQuery, sorted_texts

ANSWER_TIMEOUT_S: Final = 1.0
"""How long an answer is awaited. A speaker that has just started waits longer."""
RESEND_S: Final = 0.5
"""How often a query is repeated. It may be lost, or reach a node just before its speaker starts."""


@dataclass(slots=True)
class _Query:
    """The open query to one node, which is given up at `until`."""

    until: float
    is_survey: bool
    """Whether the node is asked only because all speakers are, with no reason to expect connections there."""
    awaits_rejoin: bool = False
    """Whether the query stays open although its node is not a memberlist member."""
    unanswered: set[IPAddress] = field(default_factory=set)
    """The IPs whose answer is missing. They are sent again every RESEND_S."""
    unsent: set[IPAddress] = field(default_factory=set)
    """The IPs that were added since the last message. They are sent at once, even if the query is closed meanwhile."""


class PendingQueries:
    """The unanswered queries to other speakers about their connections, at most one for each node.

    Call take_due() after any change, and at wake_times().
    """

    def __init__(self, me: NodeName) -> None:
        self._me = me
        self._open: dict[NodeName, _Query] = {}
        self._asked: dict[NodeName, set[IPAddress]] = defaultdict(set)
        """The IPs that each node was asked about since no query was open. Answers name each other, so this prevents a loop."""
        self._resend_at = 0.0
        """When all open queries are next repeated."""
        self._rejoin_by: float | None = None
        """The deadline of the queries from ask_on_rejoin()."""

    @property
    def awaited(self) -> Collection[NodeName]:
        """The nodes that have yet to answer."""
        return self._open.keys()

    def unanswered_by(self, node: NodeName) -> Collection[IPAddress]:
        """Return the IPs about which a node has yet to answer."""
        return self._open[node].unanswered if node in self._open else ()

    def ask(self, node: NodeName, addresses: Collection[IPAddress], until: float, *, survey: bool = False) -> None:
        """Queue a query to a node about its connections to these IPs. A query that is open already keeps its deadline."""
        if not addresses:
            return
        query = self._open.setdefault(node, _Query(until, survey))
        if not survey:
            query.is_survey = False
        query.unanswered.update(addresses)
        query.unsent.update(addresses)
        self._asked[node].update(addresses)

    def ask_on_rejoin(self, node: NodeName, address: IPAddress, now: float) -> None:
        """Query a node about its connections to an IP, although it dropped out of memberlist while this node was partitioned.

        The node may really be dead. So all calls until rejoined() share one deadline, which a flapping link cannot extend.
        """
        if self._rejoin_by is None:
            self._rejoin_by = now + ANSWER_TIMEOUT_S
        if now < self._rejoin_by:
            self.ask(node, [address], self._rejoin_by)
            self._open[node].awaits_rejoin = True

    def rejoined(self) -> None:
        """Allow a new wait for answers after the next partition, because this node is in contact with another again."""
        self._rejoin_by = None

    def answered(self, answer: RingAnswer) -> dict[NodeName, set[IPAddress]]:
        """Record a node's answer. If it was awaited, return the further nodes to query, each with the IPs to ask about."""
        if answer.node not in self._open:
            return {}
        self._open[answer.node].unanswered.difference_update(answer.buckets_by_ip)
        # `others` are the nodes that share a ring with the sender. They matter only for the IPs in whose rings it is.
        with_connections = {ip for ip, buckets in answer.buckets_by_ip.items() if buckets.mask}
        return {other: with_connections - self._asked[other] for other in answer.others}  # No node is asked twice.

    def take_due(self, members: Container[NodeName], give_up_at: float, now: float) -> Outbox:
        """Close the queries that are answered or overdue, or whose node has left, and return the messages to send.

        `give_up_at` is a deadline for all queries, in addition to their own.
        """
        is_resend_due = now >= self._resend_at
        if is_resend_due:
            self._resend_at = now + RESEND_S
        outbox: Outbox = []
        for node, query in sorted(self._open.items()):
            to_send = query.unsent
            query.unsent = set()
            is_overdue = now >= min(query.until, give_up_at)
            has_left = node not in members and not query.awaits_rejoin
            if is_overdue or not query.unanswered or has_left:
                del self._open[node]
            elif is_resend_due:
                to_send = query.unanswered
            if to_send:
                addresses = sorted_texts(frozenset(to_send))
                outbox.append((node, RingQuery(self._me, addresses, joining=True, survey=query.is_survey)))
        if not self._open:
            self._asked.clear()
        return outbox

    def wake_times(self) -> Iterable[float]:
        """Return the times at which a query must be repeated or given up."""
        return (min(query.until, self._resend_at) for query in self._open.values())
