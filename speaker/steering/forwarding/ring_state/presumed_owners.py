"""Works out which nodes probably served this node's IPs while it was partitioned or had no speaker.

Example: node a loses its link for ten seconds, and b takes a's IP over. When the link is back, the packets of b's connections
can reach a before b has answered any query. So a repeats the election without itself, finds b, and forwards to b at once.

A wrong presumption has a cost. A node that never had the IP has no rules for it, and so keeps every packet that it is sent,
even those of another draining node. So if another node is confirmed to be draining, a presumed owner is only queried, and
gets no packets until it has answered.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from msgspec.structs import replace

from config.model import IPAddress, NodeName
from speaker.decide.buckets import ALL, NONE, Assignment, BucketSet
from speaker.decide.plan import decide
from speaker.decide.sharing import services_at
from speaker.decide.world import World
from speaker.steering.forwarding.model.rings import Rings
from speaker.steering.forwarding.ring_state.peer_status import PeerStatus
from speaker.steering.forwarding.ring_state.placement import Placement


class PresumedOwner(NamedTuple):
    """A node that may have connections to an IP. It gets the packets of `buckets` at once; with none, it is only queried."""

    node: NodeName
    address: IPAddress
    buckets: BucketSet


class _Elections(NamedTuple):
    """Two versions of the cluster in which to repeat an election, both without this node.

    A partitioned node declares the others dead one by one, although they probably still see each other.
    Example: an IP's ranking is a, b, c, and this node a has just declared b dead. If b is alive, which is *likely*, b has
    the IP. If b is really dead, which is *possible*, c has it.
    """

    if_lost_are_alive: World
    if_lost_are_dead: World


def find_presumed_owners(addresses: Iterable[IPAddress], placement: Placement, peers: PeerStatus) -> list[PresumedOwner]:
    """Return the nodes that probably served these IPs in this node's absence, except those that are already confirmed."""
    me = peers.world.me
    elections = _elections_without_this_node(peers)
    presumed: list[PresumedOwner] = []
    for address in addresses:
        rings = placement.rings_of(address)
        if rings is None:
            continue
        in_rings = rings.others_in(ALL)
        if address in placement.shares and in_rings:
            # With direct server return, the other nodes divided this node's share. All of them have rules for such an IP.
            likely_owners = _shares_among(in_rings, address, placement)
            presumed += _presume(likely_owners, address, rings, me, forward_at_once=True)
        else:
            presumed += _presume_winners(elections, address, rings, me)
    return presumed


def _elections_without_this_node(peers: PeerStatus) -> _Elections:
    world = peers.world
    other_members = (world.cluster.members or frozenset()) - {world.me}
    recently_lost = peers.table.watched()  # Their speakers are suspected or have just gone.
    with_lost = _with_members(world, other_members.union(recently_lost))
    has_lost_some = with_lost.cluster.members != other_members
    without_lost = _with_members(world, other_members) if has_lost_some else with_lost
    return _Elections(if_lost_are_alive=with_lost, if_lost_are_dead=without_lost)


def _presume_winners(elections: _Elections, address: IPAddress, rings: Rings, me: NodeName) -> Iterator[PresumedOwner]:
    """Yield the nodes that would have won an IP. A likely winner may get packets at once; a possible one is only queried."""
    likely_winners = _winners(address, elections.if_lost_are_alive)
    in_rings = rings.others_in(ALL)
    for node in _winners(address, elections.if_lost_are_dead):
        if node not in likely_winners and node not in in_rings:
            yield PresumedOwner(node, address, NONE)
    likely_owners = dict.fromkeys(likely_winners, ALL)  # A winner gets all buckets.
    yield from _presume(likely_owners, address, rings, me, forward_at_once=not rings.has_confirmed_drain)


def _presume(
    likely_owners: Assignment, address: IPAddress, rings: Rings, me: NodeName, *, forward_at_once: bool
) -> Iterator[PresumedOwner]:
    """Yield each of the likely owners with those of its buckets in whose rings it is still missing."""
    own_buckets = rings.buckets_of(me)
    for node, buckets in likely_owners.items():
        taken_over = buckets & own_buckets  # It can have replaced this node only in this node's buckets.
        missing = taken_over - rings.buckets_of(node)
        if missing or node in rings.unconfirmed:  # A node that was presumed before is queried again.
            yield PresumedOwner(node, address, missing if forward_at_once else NONE)


def _shares_among(nodes: Iterable[NodeName], address: IPAddress, placement: Placement) -> Assignment:
    """Return the buckets that each of these nodes would hold if only they served an IP, with their last known weights."""
    weights = {node: placement.share_follower.last_weights.get(node, 1) for node in nodes}
    return placement.shares[address].among(weights)


def _with_members(world: World, members: frozenset[NodeName]) -> World:
    return replace(world, cluster=replace(world.cluster, members=members))


def _winners(address: IPAddress, world: World) -> list[NodeName]:
    """Return the election winners of the Services on an IP, each once."""
    winners = []
    for service in services_at(address, world):
        winner = decide(service, world).winner
        if winner and winner not in winners:
            winners.append(winner)
    return winners
