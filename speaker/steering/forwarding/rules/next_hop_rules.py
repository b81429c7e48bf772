"""The nftables rules that choose the next hop for a packet whose connection is not open on this node.

The packet first goes to the server, the node that gets new connections. From there it goes round the ring of the nodes that
drain old ones. The packet carries no state except its TTL, so the TTL says how far it has come. A forwarding node lowers it
to TO_SERVER_TTL or RING_TTL, if it is higher, and each hop subtracts one. So a packet arrives with:

    20 or more   from the client
    19, 18       on its way to the server, after one hop or two
    15 or less   on its way round the ring, after 16 - TTL hops; when its hops are used up, on a last hop to the server

Example: b is the server and a drains. A packet of a's connection reaches b with TTL 64, and then a with TTL 15, where it stays.
If a does not know it either, it returns with TTL 14, and so on up to a hop limit. The TTL never rises, so no packet loops.

Speakers learn of a move at different times, so three exceptions cover their disagreements. In these traces, b is the server
of the ring b -> c -> a -> b, and each number is the TTL on arrival:

    usual        b 64 -> c 15 -> a 14 -> b 13
    `final`      b 64 -> c 15 -> b 14 -> a 13    c does not know of a yet. b sees that the packet is back one hop early.
    `outdated`   b 64 -> a 15 -> c 14            c's speaker is down, and its old rules may keep any packet. So it comes last.
    tie-break    b 64 -> c 19 -> b 18 -> c ...   Each takes the other for the server, until one's TTL limit is reached.

The first rule that matches decides. A packet that matches none stays on this node.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from metallb_py.kernel.netfilter.ruleset import literal
from speaker.steering.forwarding.model.next_hops import Hop, NextHops, Policy, RingHop, TieBreak
from speaker.steering.forwarding.model.ring_map import RING_MAX
from speaker.steering.forwarding.rules.families import SYN, FamilySyntax

TO_SERVER_TTL: Final = 20
RING_TTL: Final = 16
UNCLAIMED_TTL: Final = RING_TTL - RING_MAX
"""A TCP packet that no node of the ring knows ends with this TTL, or a lower one. A ring has at most RING_MAX, five, nodes."""


class Rule(NamedTuple):
    """A forwarding rule: packets that `match` go `to` a neighbor, with at most this `ttl`, or stay here if `to` is None."""

    match: str
    to: Hop | None = None
    ttl: int = RING_TTL


def rules_of(next_hops: NextHops, policy: Policy, family: FamilySyntax, protocol: str) -> list[Rule]:
    """Return the rules for the TCP or UDP packets of some hash buckets, given those buckets' next hops."""
    rules = _tcp_rules(next_hops, policy, family) if protocol == "tcp" else _udp_rules(next_hops, policy, family)
    if next_hops.server is not None:  # A packet that no node in the ring has recognised ends at the server.
        lowest = _lowest_ttl_to_server(next_hops, policy.stance)
        rules.append(Rule(f"{family.ttl} {lowest}-{TO_SERVER_TTL}", next_hops.server))
    return rules


def _lowest_ttl_to_server(next_hops: NextHops, tie_break: TieBreak) -> int:
    """Return the lowest TTL at which a packet is still forwarded to the server.

    Two nodes that each take the other for the server send a packet back and forth, and its TTL falls. The node with the higher
    limit is the first to stop forwarding, and so keeps it. policies.py chooses the tie-break.
    """
    after_the_search = RING_TTL - _tcp_hops(next_hops.tcp.size)
    match tie_break:
        case TieBreak.ACCEPTS:  # This node can serve the connection, so it stops first.
            return after_the_search
        case TieBreak.DECLINES:  # It cannot serve, so it forwards once more than a node that accepts.
            return after_the_search - 1
        case TieBreak.INSISTS:  # The other node has outdated rules. So forward for longer than any such rules can.
            lowest_limit_that_declines = RING_TTL - _tcp_hops(RING_MAX) - 1
            return lowest_limit_that_declines - 1


def _tcp_rules(next_hops: NextHops, policy: Policy, family: FamilySyntax) -> list[Rule]:
    """Return the rules that send a SYN to the node that should serve it, and any other packet round the ring."""
    if not next_hops.in_ring:
        return _first_to_server(next_hops, family)
    rules = []
    # With direct server return, a SYN belongs to the server of its bucket. Otherwise it stays where the client has sent it.
    is_other_nodes_share = policy.has_shares and next_hops.server is not None
    if not is_other_nodes_share:
        rules.append(Rule(SYN))  # Serve new connections here.
    elif policy.stance is TieBreak.ACCEPTS:  # The trace "tie-break": keep a SYN that the server has sent back.
        returned_by_server = f"{family.ttl} < {TO_SERVER_TTL - 1}"
        rules.append(Rule(f"{SYN} {returned_by_server}"))
    rules += _first_to_server(next_hops, family)

    # Keep the packets of this node's closing connections. But the client may have reused their ports for a connection to
    # another node, so send them round the ring first, provided that they will come back.
    is_closing = f"{family.fingerprint('tcp')} @closing"
    comes_back = next_hops.tcp.next is not None and policy.returning  # Every node of the ring has rules to pass it on.
    if comes_back:
        has_been_round = f"{family.ttl} <= {RING_TTL - next_hops.tcp.size}"
        rules.append(Rule(f"{has_been_round} {is_closing}"))
    else:
        rules.append(Rule(is_closing))
    return rules + _round_the_ring(next_hops, next_hops.tcp, _tcp_hops(next_hops.tcp.size), family)


def _tcp_hops(ring_size: int) -> int:
    """Return the hop limit for a TCP packet that searches `ring_size` nodes for its connection.

    The limit allows two trips round the ring, without the last hop, for which rules_of() adds the rule to the server.
    In a ring of four that is 7 hops. It is at least RING_MAX, because other nodes may know of a larger ring.
    """
    return max(RING_MAX, 2 * ring_size - 1)


def _udp_rules(next_hops: NextHops, policy: Policy, family: FamilySyntax) -> list[Rule]:
    """Return the rules that forward a UDP packet to the node that gets new flows, and then to each draining node.

    Every new UDP flow makes that trip too, so each node is visited only once.
    """
    rules = []
    may_have_old_flows = policy.udp  # Some node of the ring still drains UDP flows.
    if may_have_old_flows or policy.has_shares:
        rules += _first_to_server(next_hops, family)
    if may_have_old_flows:
        rules += _round_the_ring(next_hops, next_hops.udp, next_hops.udp.size, family)
    return rules


def _first_to_server(next_hops: NextHops, family: FamilySyntax) -> list[Rule]:
    """Return the rule that forwards a newly arrived packet to the node that gets new connections; none if they stay here.

    By its TTL, it also matches a packet that was forwarded once, by a node that has not seen the latest reassignment.
    """
    if next_hops.server is None:
        return []
    return [Rule(f"{family.ttl} >= {TO_SERVER_TTL - 1}", next_hops.server, TO_SERVER_TTL)]


def _round_the_ring(next_hops: NextHops, step: RingHop, hops: int, family: FamilySyntax) -> list[Rule]:
    """Return the rules that forward a packet to the next node that may have its connection, for at most this many hops."""
    rules = []
    if step.outdated is not None:  # When all other nodes have seen the packet, it goes to the node with outdated rules.
        ttls = [RING_TTL - hops_done for hops_done in range(hops) if _is_outdated_nodes_turn(step, hops_done)]
        rules.append(Rule(f"{family.ttl} {literal(ttls)}", step.outdated))
    if step.final is not None:  # A packet that is back too early has missed the ring's last node, so it goes there.
        ttls = [RING_TTL - hops_done for hops_done in _early_return_hops(step, hops)]
        rules.append(Rule(f"{family.ttl} {literal(ttls)}", step.final))
    if step.next is not None:  # The usual case.
        lowest = RING_TTL - hops + 1
        highest = 255 if next_hops.server is None else TO_SERVER_TTL  # Only the server sends a client's packet round.
        rules.append(Rule(f"{family.ttl} {lowest}-{highest}", step.next))
    return rules


def _early_return_hops(step: RingHop, hops: int) -> range:
    """Return the hop counts at which a packet is back at the server one hop early, having skipped the ring's last node.

    That is the trace `final`: in a ring of three, after 2 hops, and on the second trip after 5.
    An even earlier packet goes on as usual. It may come from a node that has taken over without this node knowing.
    """
    one_trip = step.size
    return range(one_trip - 1, hops + 1, one_trip)


def _is_outdated_nodes_turn(step: RingHop, hops_done: int) -> bool:
    """Return whether a packet has visited all nodes of the ring except the node with outdated rules, which comes last.

    That is the trace `outdated`: in a ring of three, after 1 hop or more.
    """
    hops_to_see_others = step.size - 2  # Without the server, where the trip begins, and without the outdated node.
    if step.outdated_is_next:
        # In the trace, this is b. Other nodes may not have noticed that c is outdated, and then never send it the packet.
        # So b sends it every packet that has been elsewhere, without counting trips.
        return hops_done >= hops_to_see_others
    hops_in_this_trip = hops_done % step.size
    return hops_in_this_trip >= hops_to_see_others
