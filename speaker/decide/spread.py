"""Spreads IPs evenly over their candidate nodes, deviating little from the hash order.

This is the election mode `lb.metallb-py.io/election: balanced` of an L2Advertisement. Every speaker computes the whole
assignment and must get the same result, so it depends on no clock, previous owner or event order.
An IP only goes to one of its best candidates.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

from config.model import IPAddress, NodeName
from speaker.decide.election import rank_hash


def spread(best: Mapping[IPAddress, Sequence[NodeName]]) -> dict[IPAddress, NodeName]:
    """Return the owner of each IP, given its equally good candidates in hash order (at least one).

    Each IP starts on its first candidate. Overloaded nodes then give up the IPs that they won by the smallest margin. If all
    nodes are candidates for all IPs, their counts differ by at most one. Adding or removing an IP or a node moves few other
    IPs: see the property tests.
    """
    owner = {address: ranking[0] for address, ranking in best.items()}
    held: dict[NodeName, list[IPAddress]] = {node: [] for ranking in best.values() for node in ranking}
    for address, node in owner.items():
        held[node].append(address)
    for node, addresses in held.items():
        addresses.sort(key=partial(rank_hash, node))
    while (move := _next_move(best, held)) is not None:
        address, source, target = move
        held[source].remove(address)
        held[target].insert(0, address)
        owner[address] = target
    return owner


def _next_move(
    best: Mapping[IPAddress, Sequence[NodeName]], held: Mapping[NodeName, Sequence[IPAddress]]
) -> tuple[IPAddress, NodeName, NodeName] | None:
    """Return an IP to move, its owner, and a new owner with at least two IPs fewer; None when done.

    This terminates because each move lowers the sum of the squared counts.
    """
    fullest_first = sorted(held, key=lambda node: (-len(held[node]), node))
    for source in fullest_first:
        target_max = len(held[source]) - 2
        for address in reversed(held[source]):
            for target in best[address]:
                if len(held[target]) <= target_max:
                    return address, source, target
    return None
