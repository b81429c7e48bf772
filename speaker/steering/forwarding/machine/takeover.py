"""The first act of a speaker that starts to forward. It has seen no move, so it must find out which nodes have connections.

Example: this node's speaker is restarted while it announces 192.0.2.10 and forwards old connections to node a. The previous
speaker's rules are still in the kernel. These *inherited* rules name 192.0.2.10 and a's address. So the new speaker:

1. takes this node for the owner of 192.0.2.10, if it has won that IP again;
2. assumes that this node has connections to it, in any bucket;
3. asks a, because the rules lead there;
4. asks all other speakers too, which is called a *survey*.
"""

from __future__ import annotations

from speaker.decide.buckets import ALL
from speaker.steering.forwarding.machine.asking import Asker
from speaker.steering.forwarding.machine.state import ForwardingState
from speaker.steering.forwarding.model.draining import UPDATE_GRACE_S
from speaker.steering.forwarding.model.pending_queries import ANSWER_TIMEOUT_S


def take_over(state: ForwardingState, asker: Asker, now: float) -> None:
    """Record what the inherited rules and connections show, and queue the first queries."""
    inherited = state.inherited
    owners = state.placement.owners
    won_at_start = owners.unsurveyed
    service_ips = state.world.sharers.keys()
    inherited_ips = [ip for ip in service_ips if ip in inherited.in_rules]
    forwarded_ips = [*inherited_ips, *state.placement.shares]  # An IP with direct server return always needs rules.

    # 1. Where the previous speaker left rules, this node is in effect the owner already, even if it still waits to announce.
    for address in won_at_start.intersection(inherited_ips):
        owners.set_owner(address, state.me, now)

    # 2. This node drains whatever connections it may have from before the start.
    for address in filter(inherited.may_have_connections, forwarded_ips):
        state.placement.add(state.me, address, ALL, now)

    # 3. A node that the inherited rules forward to gets longer to answer, because those rules keep working meanwhile.
    for node in sorted(state.members):
        if state.neighbors.hop(node) in inherited.in_rules:
            wait_s = UPDATE_GRACE_S if state.peers.will_answer(node) else ANSWER_TIMEOUT_S
            asker.ask(node, inherited_ips, now, wait_s)

    # 4. An IP that still waits to be announced has no owner yet. It is surveyed when its wait ends (move_follower.py).
    with_owner = owners.by_ip.keys()
    owned_since_start = won_at_start & with_owner
    asker.survey(owned_since_start.union(forwarded_ips), now)
