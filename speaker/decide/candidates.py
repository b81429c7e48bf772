"""Finds and orders the candidates of a layer 2 election.

A node is "eligible" if it may announce a Service on its own (election.py). It is a "candidate" if it
is also among the best nodes for the Service's group: all Services that share its IPs (sharing.py).
The best nodes are those that serve the most Services of the group. For example, if the nodes A and B
are eligible for one Service, and B and C for another on the same IP, the only candidate is B.

A penalty is the points that a node gets for serving badly, such as for poor health (group_penalties.py).
Most nodes have none.
"""

from __future__ import annotations

from config.model import NodeName
from speaker.decide import election, sharing
from speaker.decide.election import Ineligible, Match, elect
from speaker.decide.group_penalties import Penalties, penalties_of
from speaker.decide.sharing import Group
from speaker.decide.world import Service, World


def candidates_for(service: Service, group: Group, match: Match, world: World) -> tuple[NodeName, ...]:
    """Return the nodes that take part in a Service's layer 2 election, sorted by name. `match` has its L2Advertisements."""
    eligible = election.eligible_nodes(match, service, world.cluster)
    if len(group.services) == 1:
        return eligible
    if service.kept_by:
        # No other node can serve it, so it is kept by nodes in maintenance.
        # maintenance.py has already chosen those for the whole group.
        return eligible
    best_for_group = sharing.nodes_by_rule(group, world, sharing.layer2_nodes)
    return tuple([node for node in eligible if node in best_for_group])


def rank(
    group: Group,
    match: Match,
    candidates: tuple[NodeName, ...],
    world: World,
    penalties: Penalties,
    limit: int | None = None,
) -> tuple[NodeName, ...]:
    """Sort the nodes of an election, winner first: by fewest penalty points, then by preference, then by hash.

    With a `limit`, only the first `limit` places are certain, although more nodes may be returned.
    """
    if limit is not None:
        # elect() ignores penalties, so ask it for one spare node for each that may drop to the end.
        limit += len(penalties)
    preference_scores = election.scores(match, world.cluster)
    ranking = elect(group.election_ip, candidates, preference_scores, limit)
    if not penalties:
        return ranking
    # The sort is stable, so equal penalties keep the order of elect().
    return tuple(sorted(ranking, key=lambda node: penalties.get(node, 0)))


def as_good_as(node: NodeName, service: Service, world: World) -> frozenset[NodeName]:
    """Return the nodes that may announce a Service, and have no more penalty points for health or endpoints than `node`."""
    match = election.match_advertisements(service, world.cluster)
    if isinstance(match, Ineligible):
        return frozenset()
    group = sharing.group_of(service, world)
    candidates = candidates_for(service, group, match, world)
    penalties = penalties_of(group, world)
    max_penalty = penalties.get(node, 0)
    return frozenset(candidate for candidate in candidates if penalties.get(candidate, 0) <= max_penalty)
