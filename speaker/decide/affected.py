"""Narrows a change of the cluster to the decisions that it can affect, so that its cost does not grow with nodes times Services.

A change to one node never reorders the others. So it affects a decision only if the node is in its ranking, or could enter it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from config.model import NodeName
from config.networks import Network
from speaker.decide import election, penalties
from speaker.decide.health import Stopping, agreed_rules
from speaker.decide.plan import NAMED_MAX, Decision
from speaker.decide.world import Cluster, Service, TrafficPolicy

TOUCHED_MAX: Final = 32
"""With more changed nodes, deciding everything again is about as cheap."""


class NodeChanges(msgspec.Struct, frozen=True):
    """`lost` nodes are no longer candidates. `touched` ones may rank differently. With `everything`, any decision may change."""

    lost: frozenset[NodeName] = frozenset()
    touched: frozenset[NodeName] = frozenset()
    everything: bool = False


def compare(before: Cluster, after: Cluster, me: NodeName) -> NodeChanges:
    """Return how two states of the cluster differ."""
    if after is before:
        return NodeChanges()
    was, now = before.members or frozenset(), after.members or frozenset()
    lost = (was - now) | (before.nodes.keys() - after.nodes.keys())
    touched = set(now - was)
    if after.nodes is not before.nodes:
        touched.update(name for name, node in after.nodes.items() if before.nodes.get(name) != node)
    demoted = penalties.demoted(before) | penalties.demoted(after)
    changed = {name for name in demoted if before.health.get(name) != after.health.get(name)}
    changed.update(node for node, _ in _away(before) ^ _away(after))
    outside = [penalties.partial_subnets(one) for one in (before, after)]
    if outside[0] != outside[1]:
        changed.update(name for name in demoted if len({frozenset(n for n in one if name in one[n]) for one in outside}) > 1)
    touched = (touched | changed) - lost
    preferred = (scores for one in (before, after) for scores in election.cluster_index(one).scores.values())
    in_maintenance = me in election.cluster_index(after).in_maintenance
    everything = (
        (before.config, before.all_ours, before.members is None) != (after.config, after.all_ours, after.members is None)
        or agreed_rules(before.health) != agreed_rules(after.health)
        or _without(outside[0], touched | lost) != _without(outside[1], touched | lost)
        or len(touched) > TOUCHED_MAX
        or me in touched | lost
        or (me in demoted and (before.health != after.health or bool(touched)))  # Its routes depend on who could replace it.
        or (in_maintenance and (before.health != after.health or bool(touched | lost)))  # So does what it keeps.
        or any(not touched.isdisjoint(scores) for scores in preferred)
    )
    return NodeChanges(lost, frozenset(() if everything else touched), everything)


def _away(cluster: Cluster) -> set[tuple[NodeName, Stopping]]:
    return {(node, health.stopping) for node, health in cluster.health.items() if health.is_away}


def _without(outside: Mapping[Network, frozenset[NodeName]], nodes: set[NodeName]) -> Mapping[Network, frozenset[NodeName]]:
    rest = {network: names - nodes for network, names in outside.items()}
    return rest if any(rest.values()) else {}


def may_change(decision: Decision, service: Service, touched: frozenset[NodeName], demoted: frozenset[NodeName]) -> bool:
    """Return whether touched nodes can affect the decision about a Service that has its IP to itself."""
    ranking = decision.ranking
    if not ranking or not touched.isdisjoint(ranking):
        return True
    if service.policy is TrafficPolicy.LOCAL:
        return not touched.isdisjoint(service.ready_nodes)
    if len(ranking) < NAMED_MAX or ranking[-1] in demoted:
        return True
    last = election.rank_hash(ranking[-1], decision.addresses[0])
    return any(election.rank_hash(node, decision.addresses[0]) < last for node in touched)
