"""Narrows a change of the cluster to the decisions it can affect, so that its cost does not grow with nodes times Services.

A change to one node never reorders the others. So it affects a decision only if the node is in its ranking, or could enter it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from config.model import NodeName
from config.networks import Network
from speaker.decide import election, penalties
from speaker.decide.health import agreed_rules
from speaker.decide.peer_table import session_facts
from speaker.decide.plan import NAMED_MAX, Decision
from speaker.decide.world import Cluster, Service, TrafficPolicy

TOUCHED_MAX: Final = 32
"""The most changed nodes that are handled incrementally. With more, deciding everything again is about as cheap."""


class NodeChanges(msgspec.Struct, frozen=True):
    """The nodes that differ between two states of the cluster.

    `lost` nodes are no longer candidates. `touched` ones may rank differently. With `everything`, any decision may change.
    """

    lost: frozenset[NodeName] = frozenset()
    touched: frozenset[NodeName] = frozenset()
    everything: bool = False


def compare(before: Cluster, after: Cluster, me: NodeName) -> NodeChanges:
    """Return the nodes that were lost or have changed between two snapshots of the cluster."""
    if after is before:
        return NodeChanges()
    members_before = before.members or frozenset()
    members_after = after.members or frozenset()
    lost = (members_before - members_after) | (before.nodes.keys() - after.nodes.keys())

    touched = set(members_after - members_before)
    if after.nodes is not before.nodes:
        touched.update(name for name, node in after.nodes.items() if before.nodes.get(name) != node)
    demoted = penalties.demoted(before) | penalties.demoted(after)
    touched.update(name for name in demoted if before.health.get(name) != after.health.get(name))
    touched.update(_stopping_speakers(before) ^ _stopping_speakers(after))
    touched.update(name for name, _ in _sessions(before) ^ _sessions(after))
    touched.update(before.may_advertise ^ after.may_advertise)
    touched.update(before.crashed ^ after.crashed)
    touched.update(before.restarting ^ after.restarting)
    # For each subnet with a pool, the nodes that have no address in it.
    outside_before = penalties.partial_subnets(before)
    outside_after = penalties.partial_subnets(after)
    if outside_before != outside_after:
        touched.update(name for name in demoted if _lacking(name, outside_before) != _lacking(name, outside_after))
    touched -= lost

    changed = touched | lost
    everything = (
        _rules_differ(before, after)
        or _without(outside_before, changed) != _without(outside_after, changed)
        or len(touched) > TOUCHED_MAX
        or me in changed
        or _has_preferred(touched, before)
        or _has_preferred(touched, after)
    )
    # A demoted node's routes depend on who could replace it, and so does what a node in maintenance keeps.
    if me in demoted:
        everything = everything or bool(touched) or before.health != after.health
    if me in election.cluster_index(after).in_maintenance:
        everything = everything or bool(changed) or before.health != after.health
    if everything:
        return NodeChanges(lost, everything=True)
    return NodeChanges(lost, frozenset(touched))


def _rules_differ(before: Cluster, after: Cluster) -> bool:
    return (
        (before.config is not after.config and before.config != after.config)
        or before.all_ours != after.all_ours
        or (before.members is None) != (after.members is None)
        or agreed_rules(before.health) != agreed_rules(after.health)
    )


def _has_preferred(nodes: set[NodeName], cluster: Cluster) -> bool:
    """Return whether an L2Advertisement prefers one of these nodes."""
    scores_by_advertisement = election.cluster_index(cluster).scores
    return any(not nodes.isdisjoint(scores) for scores in scores_by_advertisement.values())


def _lacking(node: NodeName, outside: Mapping[Network, frozenset[NodeName]]) -> set[Network]:
    """Return the subnets that a node is outside of."""
    return {network for network, nodes in outside.items() if node in nodes}


def _stopping_speakers(cluster: Cluster) -> set[NodeName]:
    return {node for node, health in cluster.health.items() if health.restart.is_away}


def _sessions(cluster: Cluster) -> set[tuple[NodeName, object]]:
    """Return each node's BGP session state in a comparable form, to detect changes."""
    if not cluster.config.bgp_advertisements:
        return set()
    return {(node, session_facts(health)) for node, health in cluster.health.items()}


def _without(outside: Mapping[Network, frozenset[NodeName]], nodes: set[NodeName]) -> Mapping[Network, frozenset[NodeName]]:
    """Return the nodes outside each subnet, except `nodes`. As in partial_subnets(), it is empty if no subnet has any."""
    rest = {network: names - nodes for network, names in outside.items()}
    return rest if any(rest.values()) else {}


def may_change(decision: Decision, service: Service, touched: frozenset[NodeName], demoted: frozenset[NodeName]) -> bool:
    """Return whether changes to the `touched` nodes can alter the election of a Service that shares no IP."""
    ranking = decision.ranking
    if not ranking or not touched.isdisjoint(ranking):
        return True
    if service.policy is TrafficPolicy.LOCAL:
        return not touched.isdisjoint(service.ready_nodes)
    # A touched node enters the ranking if that has room, if its last node may have a penalty, or by a lower hash.
    if len(ranking) < NAMED_MAX or ranking[-1] in demoted:
        return True
    address = decision.addresses[0]
    last_hash = election.rank_hash(ranking[-1], address)
    return any(election.rank_hash(node, address) < last_hash for node in touched)
