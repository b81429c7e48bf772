"""Direct server return: computes one Service's shares, or why it has none, and whether this speaker is the one to say so.

A node's *share* is its part of an IP's new connections. decide/direct_return.py has the arithmetic for layer 2, and
bgp/shares.py for BGP; this module chooses between them. forwarding/direct_return.py stores the results.
An *obstacle* is a message that says why an IP has no shares, such as a wrong externalTrafficPolicy.

Every speaker computes the same shares. So that a metric or an Event appears only once, a single speaker reports them:

    mode      reports the shares                    reports an obstacle
    layer 2   the announcing node                   the announcing node
    BGP       the first node by name with a share   the first node by name with a BGPPeer

Shares that a Service has only because of route failover get no metric, which would need a series per node and Service.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from config.model import IPAddress, NodeName, PoolName
from speaker.decide import direct_return as layer2_shares
from speaker.decide.direct_return import NO_RETURN_ROUTE, Shares
from speaker.decide.plan import Plan, decide
from speaker.decide.reason import Reason
from speaker.decide.world import Service, World
from speaker.steering.forwarding.bgp import shares as bgp_shares

NOT_SELECTED: Final = "no L2Advertisement selects the Service, and no BGPPeer gets its IP"


class ServiceShares(msgspec.Struct, frozen=True):
    """How the connections to one Service's IPs are divided among the nodes. `obstacle` says why an IP has no shares."""

    by_ip: dict[IPAddress, Shares] = {}
    obstacle: str = ""
    warning: str = ""
    """The Event that this speaker writes about the obstacle, if any."""
    reported_here: bool = False
    """Whether this is the one speaker that exports the shares as metrics."""

    def ratios(self) -> dict[tuple[IPAddress, NodeName], float]:
        """Return each node's fraction of each IP's connections, for the metric; empty if another speaker exports it."""
        reported = self.by_ip if self.reported_here else {}
        return {(ip, node): ratio for ip, shares in reported.items() for node, ratio in shares.ratios.items()}

    def without_return_route(self) -> set[tuple[IPAddress, NodeName]]:
        """Return the nodes that this speaker reports as left out because they have no route back to the clients."""
        reported = self.by_ip if self.reported_here else {}
        left_out = ((ip, node, reason) for ip, shares in reported.items() for node, reason in shares.left_out.items())
        return {(ip, node) for ip, node, reason in left_out if reason == NO_RETURN_ROUTE}


NO_SHARES: Final = ServiceShares()
"""The result if there is nothing to divide and nothing to report."""


def shares_of(service: Service, plan: Plan, world: World) -> ServiceShares:
    """Return how a Service's connections are divided among the nodes. `plan` has the results of the layer 2 elections."""
    has_joined = not world.join_wait  # Until then, this speaker does not know the other members.
    if not service.direct_return or not has_joined:
        return NO_SHARES
    if pool := bgp_shares.routed_pool(service, world.cluster):
        return _for_bgp(service, pool, world)
    if service.shares_implied:
        return NO_SHARES
    return _for_layer2(service, plan, world)


def _for_layer2(service: Service, plan: Plan, world: World) -> ServiceShares:
    """Divide a layer 2 Service's connections among the nodes. The announcing node reports the result."""
    decision = plan.decisions.get(service.key)
    if decision is None or decision.addresses != service.addresses:
        return NO_SHARES  # The plan has no decision about the Service's current IPs.
    if decision.winner is None:
        if decision.reason is Reason.NO_MATCHING_ADVERTISEMENT:
            return ServiceShares(obstacle=NOT_SELECTED)
        return NO_SHARES  # No node won the election, so there is nothing to divide.
    winner = decision.winner
    members_with_health = world.cluster.health
    if winner not in members_with_health:
        # The winner is no longer a member, and the plan catches up only in a later batch.
        # Elect its successor here, so that the shares do not lapse meanwhile.
        winner = decide(service, world).winner or winner
    announces_here = decision.announce is not None
    obstacle = layer2_shares.obstacle(service, winner, world)
    if obstacle:
        warning = f"One node serves all connections: {obstacle}" if announces_here else ""
        return ServiceShares(obstacle=obstacle, warning=warning, reported_here=announces_here)
    by_ip = {ip: layer2_shares.shares(service, ip, winner, world) for ip in service.addresses}
    return ServiceShares(by_ip, reported_here=announces_here)


def _for_bgp(service: Service, pool: PoolName, world: World) -> ServiceShares:
    """Divide a BGP Service's connections among the nodes. With dual-stack, that may succeed for only one IP."""
    by_ip = {}
    obstacles = []
    for ip in service.addresses:
        result = bgp_shares.divide(service, ip, pool, world)
        if isinstance(result, Shares):
            by_ip[ip] = result
        else:
            obstacles.append(result)
    is_annotated = not service.shares_implied
    shown_obstacle = obstacles[0] if obstacles and is_annotated else ""
    return ServiceShares(
        by_ip,
        obstacle=shown_obstacle,
        warning=_bgp_warning(shown_obstacle, world),
        # Without a ready Pod, each node keeps what the router sends it, so there are no shares to report.
        reported_here=is_annotated and service.ready and world.me == _bgp_reporting_node(by_ip),
    )


def _bgp_reporting_node(by_ip: Mapping[IPAddress, Shares]) -> NodeName | None:
    """Return the node that exports a BGP Service's metric: the first by name that serves connections; None if none does."""
    node_names: set[NodeName] = set()
    for shares in by_ip.values():
        node_names.update(shares.weights)
    return min(node_names, default=None)


def _bgp_warning(obstacle: str, world: World) -> str:
    """Return the Event text that says why direct server return is unavailable; empty unless this node should write it.

    The first node by name that has a BGPPeer writes it.
    """
    if not obstacle or world.me != bgp_shares.event_writer(world.cluster):
        return ""
    return f"Each node serves the connections that the router sends it: {obstacle}"
