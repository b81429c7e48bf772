"""Chooses the *servers* of a BGP IP with direct server return: the nodes that serve its new connections. No I/O.

The candidates go through a series of filters, the most important first. A *requirement* leaves out every node that fails it.
A *preference* leaves out the nodes that are worse than the best one, so some always remain. Example:

    filter                              remaining
    (the candidates)                    a b c d
    require a running speaker           a b c      d's is down
    prefer a session with the router    a b        c has none; if no node had one, all three would remain
    require loaded forwarding rules     a          b's speaker is starting

All that is known of a node comes from its `health`, which its speaker publishes through memberlist.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final

from config.model import IPAddress, NodeName
from speaker.bgp.advertising import eligibility
from speaker.decide import election
from speaker.decide.direct_return import NO_RETURN_ROUTE
from speaker.decide.election import Ineligible
from speaker.decide.health import Steers, peer_id
from speaker.decide.steering_facts import SteeringFacts
from speaker.decide.world import Node, Service, TrafficPolicy
from speaker.steering.forwarding.bgp.inputs import ShareInputs

_LACKS_SHARERS: Final = "it does not serve all Services on the IP"
ELSEWHERE: Final = "it is on another segment"
_DOES_NOT_STEER: Final = "its speaker does not steer"
KEEPS_PACKETS: Final = frozenset({ELSEWHERE, _DOES_NOT_STEER})
"""The reasons for leaving a node out which mean that it does not pass packets on to the servers."""


class _Candidates:
    """A shrinking list of the nodes that may serve an IP's connections, with the reason for each node that was dropped."""

    def __init__(self, nodes: list[NodeName]) -> None:
        self.nodes = nodes
        self.left_out: dict[NodeName, str] = {}

    def require(self, condition: Callable[[NodeName], bool], otherwise: str) -> None:
        """Leave out the nodes that do not meet a condition."""
        for node in self.nodes:
            if not condition(node):
                self.left_out[node] = otherwise
        self.nodes = [node for node in self.nodes if node not in self.left_out]

    def prefer(self, flaw: Callable[[NodeName], int], otherwise: str) -> None:
        """Keep only the nodes with the lowest `flaw` score, and record `otherwise` as the reason for the others.

        Unlike require(), this never leaves out all nodes.
        """
        flaws = {node: flaw(node) for node in self.nodes}
        least = min(flaws.values(), default=0)
        self.require(lambda node: flaws[node] == least, otherwise)


def choose_servers(
    nodes: list[NodeName], address: IPAddress, inputs: ShareInputs
) -> tuple[list[NodeName], dict[NodeName, str]]:
    """Return the nodes that should serve an IP's new connections, and why each of the others should not."""
    candidates = _Candidates(nodes)
    _require_eligibility(candidates, address, inputs)
    _prefer_working_nodes(candidates, address, inputs)
    _prefer_full_service(candidates, inputs)
    _require_return_route(candidates, address, inputs)
    # This comes so late because a broken node that can forward would otherwise beat a healthy one that cannot.
    _require_forwarding(candidates, inputs)
    candidates.prefer(lambda node: _preempt_rank(node, inputs), "it is in its preempt delay")
    return candidates.nodes, candidates.left_out


def is_any_eligible(nodes: list[NodeName], address: IPAddress, inputs: ShareInputs) -> bool:
    """Return whether one of the nodes may advertise the IP, even if it is not yet ready to hold a share."""
    candidates = _Candidates(nodes)
    _require_eligibility(candidates, address, inputs)
    return bool(candidates.nodes)


def _require_eligibility(candidates: _Candidates, address: IPAddress, inputs: ShareInputs) -> None:
    """Keep the nodes that run a speaker, are on this segment, and may advertise the IP."""
    # The nodes that must not advertise a shared IP, because other nodes serve more of its Services.
    serve_too_few = {node for service in inputs.services for node in service.nodes_without_sharers}
    candidates.require(lambda node: node in inputs.cluster.health, "its speaker is down, or not in the memberlist cluster")
    candidates.require(lambda node: inputs.is_on_segment(node, address.version), ELSEWHERE)
    candidates.require(lambda node: node not in serve_too_few, _LACKS_SHARERS)
    candidates.require(lambda node: _unserved(node, inputs) < len(inputs.services), "it is excluded or not selected")


def _prefer_working_nodes(candidates: _Candidates, address: IPAddress, inputs: ShareInputs) -> None:
    """Prefer the nodes whose links, BGP sessions and health checks work."""

    def dead_links(node: NodeName) -> int:
        return sum(_steering_facts(node, inputs).is_unplugged(link.subnets) for link in inputs.links)

    candidates.prefer(dead_links, "its interface to a router has no carrier")
    if inputs.needs_route:
        candidates.prefer(lambda node: not _reaches_router(node, inputs), "it has no BGP session with the router")
    candidates.prefer(lambda node: inputs.cluster.health[node].penalty(address), "it is unhealthy")


def _prefer_full_service(candidates: _Candidates, inputs: ShareInputs) -> None:
    """Prefer the nodes that advertise the most of the IP's Services, and then those with the best endpoints."""
    local_services = [service for service in inputs.services if service.policy is TrafficPolicy.LOCAL]
    # For each node: how many of the Services have only terminating endpoints there, or endpoints that lack a port.
    terminating = Counter(node for service in local_services for node in service.terminating_nodes)
    incomplete = Counter(node for service in local_services for node in service.incomplete_nodes)
    candidates.prefer(lambda node: _unserved(node, inputs), _LACKS_SHARERS)
    candidates.prefer(lambda node: terminating[node], "its endpoints are terminating")
    candidates.prefer(lambda node: incomplete[node], "its endpoints do not serve all ports")


def _require_return_route(candidates: _Candidates, address: IPAddress, inputs: ShareInputs) -> None:
    """Leave out the nodes that have no route to remote clients, and so cannot reply."""
    without_route = {node for node in candidates.nodes if address.version in _steering_facts(node, inputs).unrouted}
    most_have_none = 2 * len(without_route) > len(candidates.nodes)  # Then the clients must be reachable without one.
    if not most_have_none:
        candidates.require(lambda node: node not in without_route, NO_RETURN_ROUTE)


def _require_forwarding(candidates: _Candidates, inputs: ShareInputs) -> None:
    """Keep the nodes that have loaded their forwarding rules, and whose tunnel works."""
    health = inputs.cluster.health
    candidates.require(lambda node: health[node].steers is not Steers.NO, _DOES_NOT_STEER)
    candidates.require(lambda node: health[node].steers is Steers.READY, "its speaker is starting")


def _steering_facts(node: NodeName, inputs: ShareInputs) -> SteeringFacts:
    return inputs.cluster.health[node].steering_facts or SteeringFacts()


def _unserved(node: NodeName, inputs: ShareInputs) -> int:
    """Return how many of the Services a node may not serve. Each example stands for `count` Services."""
    return sum(count for service, count in inputs.examples if not _may_serve(service, node, inputs))


def _may_serve(service: Service, node: NodeName, inputs: ShareInputs) -> bool:
    cluster = inputs.cluster
    if inputs.needs_route:
        return bool(eligibility.listed_peers(service, cluster, node))
    node_check = election.check_node(cluster.nodes.get(node, Node(node)), cluster)
    service_check = election.check_service(service, node, election.node_ips(service, cluster))
    return not isinstance(node_check, Ineligible) and not isinstance(service_check, Ineligible)


def _preempt_rank(node: NodeName, inputs: ShareInputs) -> int:
    """Return 0, or more for a node that has recently come back and still waits before it takes traffic again."""
    delay = inputs.cluster.health[node].preempt_delay
    return 0 if delay is None else delay.rank


def _reaches_router(node: NodeName, inputs: ShareInputs) -> bool:
    """Return whether a node has a BGP session for these Services, or had all its sessions before a speaker restart.

    A node keeps forwarding while its speaker restarts, so its traffic need not move away and back.
    """
    health = inputs.cluster.health[node]
    if health.restart.had_all_sessions:
        return True
    if not health.bgp:  # It has no session at all.
        return False
    for service, _ in inputs.examples:
        for peer in eligibility.listed_peers(service, inputs.cluster, node):
            if peer_id(peer.name) not in health.peers_down:
                return True
    return False
