"""Ends the drains that would not end by themselves, because the draining node has failed or is no longer heard.

Normally a drain ends when its node reports that no connection is left. Otherwise a deadline takes the node out of the rings:

    draining node   what has happened                         it is removed
    another         it has a fault, such as a dead host       after a grace period, in case the alarm is false
    another         its reports have stopped                  after the idle timeout of forwarded connections
    this one        its counts from conntrack have stopped    after the same timeout
"""

from __future__ import annotations

import math
from collections.abc import Mapping

from config.model import IPAddress, NodeName
from speaker.decide.buckets import ALL
from speaker.decide.direct_return import Shares
from speaker.steering.forwarding.model.draining import DIRECT_RETURN_IDLE_S, IDLE_S, POLL_INTERVAL_S, UPDATE_GRACE_S, DrainFault
from speaker.steering.forwarding.model.rings import Rings
from speaker.steering.forwarding.ring_state.peer_status import PeerStatus

type FaultTimes = Mapping[tuple[NodeName, DrainFault | None], float]
"""When the grace period begins for each node and fault."""


def follow_faults(
    address: IPAddress, rings: Rings, shares: Shares | None, peers: PeerStatus, seen_at: FaultTimes, *, cut_off: bool
) -> bool:
    """Start a grace period for each draining node with a new fault, and return whether there is one. A recovery cancels it.

    While this node is `cut_off`, all others seem to have failed, so no fault counts. With the `shares` of direct server
    return, the faults and grace periods may differ.
    """
    has_new_fault = False
    for node, drain in rings.drains.items():
        fault = None if cut_off else peers.fault(node, address, shares)
        drain.follow_link(fault, reported_unreliable=peers.has_unreliable_link(node, address))
        grace_s = peers.grace_s(node, fault, shares)
        has_new_fault |= drain.follow_fault(fault, peers.table[node].silent_at, grace_s, seen_at[node, fault])
    return has_new_fault


def expire(me: NodeName, rings: Rings, shares: Shares | None, peers: PeerStatus, now: float) -> float:
    """Remove the draining nodes whose deadline has passed, and return the next deadline of those that remain."""
    # BGP works without memberlist, so its connections should survive a firewall that blocks the reports.
    timeout_s = DIRECT_RETURN_IDLE_S if shares is not None and shares.routed else IDLE_S
    others_due_at = _expire_others(rings, timeout_s, now)
    own_due_at = _expire_own(me, rings, peers, timeout_s, now)
    return min(others_due_at, own_due_at)


def _expire_others(rings: Rings, timeout_s: float, now: float) -> float:
    due_at = math.inf
    for node, drain in list(rings.drains.items()):
        ends_at = min(drain.tcp_until, drain.heard_at + timeout_s)  # `tcp_until` is infinite for a node without a fault.
        if now >= ends_at:
            rings.remove(node, ALL, now)
        else:  # UDP may skip the node earlier.
            due_at = min(due_at, ends_at, *(at for at in (drain.udp_until, drain.rules_end_at) if now < at))
    return due_at


def _expire_own(me: NodeName, rings: Rings, peers: PeerStatus, timeout_s: float, now: float) -> float:
    """End this node's drain if its counts have stopped. Otherwise prolong it while another node cannot learn of its end."""
    if rings.own_drain is None:
        return math.inf
    ends_at = rings.own_drain.counted_at + timeout_s
    if now >= ends_at:
        rings.remove(me, ALL, now)
        return math.inf
    # A node with outdated rules, as during its speaker's restart, keeps forwarding here. So this node's rules must stay.
    in_same_rings = rings.others_in(rings.drained_by(me))
    if peers.outdated_among(in_same_rings):
        rings.own_drain.stay_until(now + UPDATE_GRACE_S)
        return min(ends_at, now + POLL_INTERVAL_S)
    return ends_at
