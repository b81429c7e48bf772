"""Gives penalty points to the nodes that would serve a group of Services badly.

A group is the Services that share IPs. In its layer 2 election, a node ranks behind all nodes with
fewer points. Most nodes have none. The points for poor health come from penalties.py.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from functools import lru_cache

from config.model import NodeName
from speaker.decide import penalties, sharing
from speaker.decide.health import LAST_RANK, Stopping
from speaker.decide.sharing import Group
from speaker.decide.world import Cluster, Service, TrafficPolicy, World

type Penalties = Mapping[NodeName, float]

# Penalties for the endpoints of Services with `externalTrafficPolicy: Local`. They are added to the
# node's health penalty, which is from 1 (degraded) to 3 (broken) for each IP.
_INCOMPLETE_PENALTY = 2
"""The node lacks a port or an IP family, so some requests fail now. This weighs like a health fault."""
_TERMINATING_PENALTY = 0.5
"""The node serves, but will stop soon. This is below 1, so it only orders nodes that are otherwise as good."""
_MISSING_POD_PENALTY = 0.25
"""The node serves, but the IP would move again when a crashed Pod recovers. This only breaks ties."""
_PREEMPT_DELAY_PENALTY = 0.03125
"""The largest penalty of a node in its preempt delay. It is the weakest tie-breaker, and smaller if it has waited longer."""
MAY_SHUT_DOWN_PENALTY = 0.375
"""The node's speaker was told to stop, so its host may be shutting down. A terminating Pod is certain to stop, which is
worse."""
_DEGRADED_BESIDE_TERMINATING = 0.4375
"""Replaces a degraded node's penalty while some node's Pods terminate. It probably still forwards, but they will stop."""


def penalties_of(group: Group, world: World) -> Penalties:
    """Return the penalty points that rank nodes lower in an election, for poor health or unsuitable local endpoints."""
    return sharing.for_group(_penalties, group, world)


def _penalties(group: Group, world: World) -> Penalties:
    points: defaultdict[NodeName, float] = defaultdict(float, penalties.for_health(group.services, world))
    for node in _nodes_that_may_shut_down(world.cluster):
        points[node] += MAY_SHUT_DOWN_PENALTY
    for node, delay in penalties.preempt_delays(world.cluster).items():
        points[node] += _PREEMPT_DELAY_PENALTY * delay.rank / LAST_RANK
    local_services = [service for service in group.services if service.policy is TrafficPolicy.LOCAL]
    if not local_services:
        return points

    terminating_nodes = _terminating_nodes(local_services, world)
    if terminating_nodes:
        for node in penalties.merely_degraded(group.services, world):
            points[node] = _DEGRADED_BESIDE_TERMINATING
    for node in terminating_nodes:
        points[node] += _TERMINATING_PENALTY
    for node in _incomplete_nodes(local_services, world):
        points[node] += _INCOMPLETE_PENALTY
    for node, fraction in _missing_pod_fractions(local_services, world).items():
        points[node] += _MISSING_POD_PENALTY * fraction
    return points


@lru_cache(maxsize=2)  # A Cluster is compared by identity.
def _nodes_that_may_shut_down(cluster: Cluster) -> list[NodeName]:
    return [node for node, health in cluster.health.items() if health.restart.stopping is Stopping.MAY_SHUT_DOWN]


def _terminating_nodes(services: Sequence[Service], world: World) -> set[NodeName]:
    """Return the nodes on which the last endpoint of a Service is terminating.

    Such a node still serves. But once the endpoint is gone, requests fail until the IP has moved,
    so the IP should move early.
    """
    if not world.cluster.all_ours:
        return set()  # A MetalLB speaker treats them like any other node.
    may_opt_out = sharing.has_full_rules(world.cluster)
    nodes: set[NodeName] = set()
    for service in services:
        opted_out = may_opt_out and service.announce_while_terminating
        if not opted_out:
            nodes.update(service.terminating_nodes)
    return nodes


def _incomplete_nodes(services: Sequence[Service], world: World) -> set[NodeName]:
    """Return the nodes whose endpoints lack a port or an IP family of a Service."""
    nodes: set[NodeName] = set()
    if sharing.has_full_rules(world.cluster):
        for service in services:
            nodes.update(service.incomplete_nodes)
    return nodes


def _missing_pod_fractions(services: Sequence[Service], world: World) -> dict[NodeName, float]:
    """Return, for each serving node, the fraction of the crashed Services that have no Pod on it.

    A Service is crashed if it has Pods, but none is ready. For example, `web` has Pods on nodes A
    and B, and shares its IP with `dns`, whose only Pod has crashed on A. The result is {A: 0, B: 1}.
    So the IP stays on A, and does not move away and back with every crash.
    """
    unready = [service for service in services if not service.ready]
    crashed = [service for service in unready if service.pod_nodes]
    if not crashed or not sharing.has_full_rules(world.cluster):
        return {}
    serving_nodes: set[NodeName] = set()
    for service in services:
        serving_nodes.update(service.ready_nodes)
    fractions = {}
    for node in serving_nodes:
        missing = [service for service in crashed if node not in service.pod_nodes]
        fractions[node] = len(missing) / len(crashed)
    return fractions
