"""Builds what this speaker says about an IP's connections: answers to queries, and periodic messages.

Example: an IP moves from node a to node b, while a has 12 connections. `buckets` always means "keep me in these rings".

    b to a   join query                                       b loads no rules until it knows who has connections
    a to b   answer   buckets: all
    b to a   poll     buckets: all                            b's rules are loaded. It repeats this every two seconds
    a to b   answer   buckets: all    connections: 12
    a to b   answer   buckets: none   connections: 0          the last connection has ended, so b stops forwarding to a

A draining node also sends its answer unasked, as a periodic *report*. pending_queries.py builds the join queries.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping

from config.model import IPAddress, NodeName
from speaker.decide.buckets import ALL, NONE, BucketSet
from speaker.decide.time_limits import RULES_LEASE_S
from speaker.gossip.ring_messages import Outbox, RingAnswer, RingQuery, as_text, sorted_texts
from speaker.steering.forwarding.machine.state import ForwardingState
from speaker.steering.forwarding.model.draining import DrainProgress
from speaker.steering.forwarding.model.rings import Rings


def periodic_messages(state: ForwardingState, now: float) -> Outbox:
    """Return the periodic messages: a poll to each draining node, and a report to the nodes that forward to this one.

    A poll also tells its recipient that this node's rules are loaded, so an IP is left out until they are.
    If its announcement waits long for that, the draining nodes are asked to go on answering for it.
    """
    to_poll: dict[NodeName, dict[IPAddress, BucketSet]] = defaultdict(dict)
    waiting: dict[NodeName, set[IPAddress]] = defaultdict(set)
    to_report_to: set[NodeName] = set()
    for address, rings in state.review.draining.items():
        members = rings.drains.keys() & state.peers.table.members.keys()  # No other node would get the message.
        if members and state.is_loaded(address):
            buckets = rings.buckets_to_report()
            for node in members:
                to_poll[node][address] = buckets
        elif state.announcement_delays.is_slow(address, now):
            for node in members:
                waiting[node].add(address)
        if _must_report(rings, state.me):
            drained_here = rings.drained_by(state.me)
            to_report_to |= rings.others_in(drained_here)
    outbox: Outbox = [(node, _poll(state.me, to_poll[node])) for node in sorted(to_poll)]
    for node in sorted(waiting):
        outbox.append((node, RingQuery(state.me, sorted_texts(frozenset(waiting[node])), joining=True, waiting=True)))
    if to_report_to:
        outbox += answers(state, sorted(to_report_to), asked=(), now=now)
    return outbox


def _poll(me: NodeName, with_rules: Mapping[IPAddress, BucketSet]) -> RingQuery:
    addresses = sorted_texts(frozenset(with_rules))
    only_some_buckets = {ip: buckets for ip, buckets in with_rules.items() if buckets != ALL}  # ALL is the default.
    return RingQuery(me, addresses, buckets=as_text(only_some_buckets))


def answers(
    state: ForwardingState,
    recipients: Iterable[NodeName],
    asked: Iterable[IPAddress],
    now: float,
    *,
    is_join_query: bool = False,
    still_answered: tuple[str, ...] = (),
) -> Iterator[tuple[NodeName, RingAnswer]]:
    """Yield the answer for each recipient, about the `asked` IPs and the IPs that this node drains.

    What the answers have in common is worked out once, because it covers many IPs.
    """
    owners = state.placement.owners.by_ip
    # This is the answer for an IP without rings, whose connections are all on its owner. The loop below corrects the rest.
    buckets = {ip: ALL if owners.get(ip) == state.me else NONE for ip in asked}
    tracked = state.placement.rings
    reported = {ip: tracked[ip] for ip in buckets if ip in tracked}
    reported |= {ip: rings for ip, rings in state.review.draining.items() if _must_report(rings, state.me)}
    counted: dict[str, Rings] = {}
    in_same_rings: set[NodeName] = set()
    for address, rings in reported.items():
        buckets[address] = rings.buckets_to_report()
        if not is_join_query:  # These buckets can wait for a later answer. But a join query is answered only once.
            buckets[address] -= _not_loaded(state, address, rings)
        in_same_rings |= rings.others_in(rings.buckets_of(state.me))
        if rings.own_drain is not None and rings.own_drain.counts is not None:
            counted[str(address)] = rings
    bucket_texts = as_text(buckets)
    absent = _without_speaker(state, reported, now)
    in_use = {ip: rings for ip, rings in counted.items() if rings.own_drain is not None and rings.own_drain.counts}
    without_connections = dict.fromkeys(counted, 0)
    for to in recipients:
        connections = without_connections | {ip: _connections_for(to, rings, state.me) for ip, rings in in_use.items()}
        others = tuple(sorted(in_same_rings - {to}))  # The sender of a join query asks these nodes next.
        other_absent = {node: texts for node, texts in absent.items() if node != to}
        yield to, RingAnswer(state.me, connections, bucket_texts, others, other_absent, still_answered)


def _must_report(rings: Rings, me: NodeName) -> bool:
    """Return whether this node must report on an IP unasked: it still has old connections, or the last has just ended."""
    own = rings.own_drain
    if own is None:
        return False
    has_just_drained = own.progress is DrainProgress.EMPTY
    return has_just_drained or own.connections_in(rings.drained_by(me)) > 0


def _not_loaded(state: ForwardingState, address: IPAddress, rings: Rings) -> BucketSet:
    """Return the hash buckets that are assigned to this node, but that its loaded rules still forward to another.

    Those rules would not send a packet round the ring, so other nodes must not rely on this one for these buckets yet.
    """
    policy = state.loaded.in_effect.get(address)
    if policy is None:
        return NONE
    forwarded_to_server = policy.outside  # By the loaded rules, this node is not in these buckets' rings.
    return rings.held_by(state.me) & forwarded_to_server


def _connections_for(server: NodeName, rings: Rings, me: NodeName) -> int:
    """Return how many of this node's draining connections are counted in the report to `server`.

    If b and c each hold some of this node's buckets, each is told only about its own, so no connection is shown twice.
    """
    drained = rings.drained_by(me)
    all_buckets_have_one_ring = len(rings.map.buckets_by_ring) == 1
    counted = drained if all_buckets_have_one_ring else drained & rings.held_by(server)
    assert rings.own_drain is not None
    return rings.own_drain.connections_in(counted)


def _without_speaker(state: ForwardingState, reported: Mapping[IPAddress, Rings], now: float) -> dict[NodeName, dict[str, str]]:
    """Return the buckets of the draining nodes that cannot answer for themselves, by node and IP.

    For example, c's speaker has crashed, but its kernel still serves connections. A new server learns of those only here.
    """
    absent: dict[NodeName, dict[IPAddress, BucketSet]] = defaultdict(dict)
    for address, rings in reported.items():
        for node, drain in rings.drains.items():
            is_confirmed_and_healthy = not drain.is_guess and not drain.fault  # A guess is only presumed to drain.
            if state.peers.has_speaker(node) or not is_confirmed_and_healthy:
                continue
            # Without a limit, the speakers would keep reminding each other of a node whose speaker never returns.
            # After RULES_LEASE_S without a speaker, that node's rules have expired anyway.
            if now < drain.heard_at + RULES_LEASE_S:
                absent[node][address] = rings.drained_by(node)
    return {node: as_text(buckets) for node, buckets in absent.items()}
