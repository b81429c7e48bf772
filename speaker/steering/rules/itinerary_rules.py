"""The rules of one itinerary: where a packet goes whose connection is not open on this node.

Its TTL says how far it has come. A node first lowers it to TO_HOLDER or ROUND_THE_RING, and the hop takes one more.
So a packet arrives with:

    20 or more   from the client
    19, 18       on its way to the holder, after one hop or two
    15 or less   on its way round the ring, after 16 - TTL hops

The first rule that matches decides. A packet that matches none stays here.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from metallb_py.kernel.netfilter.ruleset import literal
from speaker.steering.forwarding.itineraries import Hop, Itinerary, Lap, Policy, Stance
from speaker.steering.forwarding.rings import RING_MAX
from speaker.steering.rules.families import SYN, FamilySyntax

TO_HOLDER: Final = 20
ROUND_THE_RING: Final = 16
AFTER_ALL_LAPS: Final = ROUND_THE_RING - RING_MAX
"""A TCP packet that no node of the ring knows ends with this TTL, or a lower one."""


class Rule(NamedTuple):
    """A forwarding rule: packets that `match` go `to` a neighbor, with at most this `ttl`, or stay here if `to` is None."""

    match: str
    to: Hop | None = None
    ttl: int = ROUND_THE_RING


def rules_of(itinerary: Itinerary, policy: Policy, family: FamilySyntax, protocol: str) -> list[Rule]:
    """Return the rules for TCP or UDP."""
    rules = _tcp_rules(itinerary, policy, family) if protocol == "tcp" else _udp_rules(itinerary, policy, family)
    if itinerary.holder is not None:
        lowest = _lowest_ttl_to_holder(itinerary, policy.stance)
        rules.append(Rule(f"{family.ttl} {lowest}-{TO_HOLDER}", itinerary.holder))
    return rules


def _lowest_ttl_to_holder(itinerary: Itinerary, stance: Stance) -> int:
    """Return the lowest TTL at which a packet is still forwarded to its bucket's holder.

    Two nodes that take each other for the holder pass a packet to and fro. The one with the higher limit keeps it.
    """
    match stance:
        case Stance.ACCEPTS:
            return ROUND_THE_RING - _tcp_hops(itinerary.tcp.size)
        case Stance.DECLINES:
            return ROUND_THE_RING - _tcp_hops(itinerary.tcp.size) - 1
        case Stance.INSISTS:
            return ROUND_THE_RING - _tcp_hops(RING_MAX) - 2


def _tcp_rules(itinerary: Itinerary, policy: Policy, family: FamilySyntax) -> list[Rule]:
    if not itinerary.in_ring:
        return _first_to_holder(itinerary, family)
    rules = []
    is_others_share = policy.has_shares and itinerary.holder is not None
    if not is_others_share:
        rules.append(Rule(SYN))
    elif policy.stance is Stance.ACCEPTS:
        returned_by_holder = f"{family.ttl} < {TO_HOLDER - 1}"
        rules.append(Rule(f"{SYN} {returned_by_holder}"))
    rules += _first_to_holder(itinerary, family)

    # The client may have reused the ports of a closing connection, so the others come first, if they return packets.
    is_closing = f"{family.fingerprint('tcp')} @closing"
    if itinerary.tcp.next is not None and policy.returning:
        after_a_lap = f"{family.ttl} <= {ROUND_THE_RING - itinerary.tcp.size}"
        rules.append(Rule(f"{after_a_lap} {is_closing}"))
    else:
        rules.append(Rule(is_closing))
    return rules + _round_the_ring(itinerary, itinerary.tcp, _tcp_hops(itinerary.tcp.size), family)


def _tcp_hops(ring_size: int) -> int:
    """Return how many hops a TCP packet makes in a ring. That allows a second lap, and rings that are longer on other nodes."""
    return max(RING_MAX, 2 * ring_size - 1)


def _udp_rules(itinerary: Itinerary, policy: Policy, family: FamilySyntax) -> list[Rule]:
    """Return the rules that forward UDP packets to the holder, and then round the ring.

    Every new UDP flow goes round the ring too, so there is only one lap.
    """
    rules = []
    if policy.udp or policy.has_shares:
        rules += _first_to_holder(itinerary, family)
    if policy.udp:
        rules += _round_the_ring(itinerary, itinerary.udp, itinerary.udp.size, family)
    return rules


def _first_to_holder(itinerary: Itinerary, family: FamilySyntax) -> list[Rule]:
    """Return the rule that forwards a packet to its bucket's holder on its first or second hop.

    The second hop is for a sender that has not seen the latest move.
    """
    if itinerary.holder is None:
        return []
    return [Rule(f"{family.ttl} >= {TO_HOLDER - 1}", itinerary.holder, TO_HOLDER)]


def _round_the_ring(itinerary: Itinerary, lap: Lap, hops: int, family: FamilySyntax) -> list[Rule]:
    """Return the rules that pass a packet to the next node of a lap, until it has made this many hops."""
    rules = []
    if lap.outdated is not None:
        ttls = [ROUND_THE_RING - hops_done for hops_done in range(hops) if _is_last_due(lap, hops_done)]
        rules.append(Rule(f"{family.ttl} {literal(ttls)}", lap.outdated))
    if lap.final is not None:
        ttls = [ROUND_THE_RING - hops_done for hops_done in _too_early(lap, hops)]
        rules.append(Rule(f"{family.ttl} {literal(ttls)}", lap.final))
    if lap.next is not None:
        lowest = ROUND_THE_RING - hops + 1
        highest = 255 if itinerary.holder is None else TO_HOLDER  # Only the holder begins a lap for a client's packet.
        rules.append(Rule(f"{family.ttl} {lowest}-{highest}", lap.next))
    return rules


def _too_early(lap: Lap, hops: int) -> range:
    """Return the hop counts at which a packet that is back at the holder has skipped a node: one short of each lap.

    An even earlier packet goes on as usual. It may come from a new holder that this node has not heard of.
    """
    return range(lap.size - 1, hops + 1, lap.size)


def _is_last_due(lap: Lap, hops_done: int) -> bool:
    """Return whether a packet has visited all nodes of its ring except the one with outdated rules, which comes last."""
    hops_to_see_others = lap.size - 2  # Without the holder, where the lap begins, and without that node.
    if lap.outdated_is_next:  # Nodes that take it for running rely on this one to reach it, in any lap.
        return hops_done >= hops_to_see_others
    return hops_done % lap.size >= hops_to_see_others
