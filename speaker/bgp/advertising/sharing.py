"""Chooses the nodes that advertise an IP which several Local Services share. No I/O.

A router balances by IP, not by port. If the Services (the "sharers") have different Pods, it would
send one Service's connections to a node that has only the other's Pods. So only the nodes that
serve the most sharers advertise the IP.

For example, `web` has Pods on nodes A and B, and `dns` on B and C. Only B advertises their IP.
B is the "best" node of their Group, which is all the Services that shared IPs link together.

The choice is made once for the group. But the other modules here decide one Service at a time. So
with_shared_endpoints() gives them the Service as its group sees it, in which these fields differ:

    ready_nodes, policy     during `lbctl handover`, the Pods of both Services count
    kept_by                 the nodes that advertise in spite of maintenance, the "keepers" (eligibility.py)
    nodes_without_sharers   the nodes that must not advertise; for `web`, that is A (eligibility.py)
    terminating_nodes       the nodes that should withdraw before the Pods of any sharer exit (draining.py)
"""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from config.model import NodeName, Peer
from speaker.bgp.advertising.eligibility import listed_peers
from speaker.decide import maintenance, serving, sharing
from speaker.decide.peer_table import Routes, routes_at, without_speaker_but_routes
from speaker.decide.sharing import Group
from speaker.decide.transfer import with_transfer_endpoints
from speaker.decide.world import NO_NODES, Cluster, Service, World


def with_shared_endpoints(service: Service, world: World) -> Service:
    """Return the Service with its nodes restricted to those that suit all Services on its IPs.

    The module's docstring lists the fields that change.
    """
    service = with_transfer_endpoints(service, world)
    service = maintenance.with_keepers(service, world, _keepers)
    if not _needs_choice(service, world):
        return service

    # nodes_by_rule() just calls the given function, and caches its result for the group.
    group = sharing.linked_group(service, world)
    best = service.kept_by  # Keepers exist only if they serve the group better than all other nodes.
    if not best:
        best = sharing.nodes_by_rule(group, world, _best_nodes)
    nodes_without_sharers = NO_NODES
    if best:  # If no node qualifies, none is left out.
        nodes_without_sharers = frozenset(service.ready_nodes) - best
    return replace(
        service,
        nodes_without_sharers=nodes_without_sharers,
        # The sharers have one route, so it is withdrawn early where the Pods of any of them terminate.
        terminating_nodes=best & sharing.nodes_by_rule(group, world, _leaving_nodes),
        # _leaving_nodes() has applied each sharer's opt-out. Left set, this one's would hide the others' terminating Pods.
        announce_while_terminating=False,
    )


def _needs_choice(service: Service, world: World) -> bool:
    """Return whether a Service shares its IPs with others whose Pods may be on other nodes."""
    return service.different_pods and sharing.is_shared(service, world)


def better_crashed_node(service: Service, world: World) -> NodeName | None:
    """Return a node that serves more Services on this IP, and whose routes a router retains while it has no speaker.

    It is unknown whether that node advertised the IP. So this node adds no new route, but keeps one that it has.
    """
    if not _needs_choice(service, world):
        return None
    retained = without_speaker_but_routes(world.cluster)
    if not retained:
        return None
    best = sharing.nodes_by_rule(sharing.linked_group(service, world), world, _best_nodes_despite_crashes)
    if world.me in best:
        return None
    return min(best & retained, default=None)


def _best_nodes_despite_crashes(group: Group, world: World) -> frozenset[NodeName]:
    retained = set()
    for node in without_speaker_but_routes(world.cluster):
        if any(peer.graceful_restart for peer in _peers_for(world.cluster, group, node)):
            retained.add(node)
    return _best_nodes(group, world, working=frozenset(retained))


def _best_nodes(group: Group, world: World, working: frozenset[NodeName] = NO_NODES) -> frozenset[NodeName]:
    """Return the nodes that serve the most Services of the group, avoiding broken nodes. Those `working` are not checked."""
    cluster = world.cluster
    nodes_per_service = []
    all_nodes: set[NodeName] = set()
    for service in group.services:
        sharer = with_transfer_endpoints(service, world)
        nodes = [node for node in sharer.ready_nodes if _may_advertise(cluster, sharer, node)]
        nodes_per_service.append(nodes)
        all_nodes.update(nodes)
    broken = {node for node in all_nodes - working if _is_broken(world, group, node)}
    return sharing.best_nodes(nodes_per_service, broken)


def _leaving_nodes(group: Group, _world: World) -> frozenset[NodeName]:
    """Return the nodes on which any Service of the group has only terminating endpoints.

    Services that opt out with `announce_while_terminating` do not count.
    """
    nodes: set[NodeName] = set()
    for service in group.services:
        nodes.update(service.leaving_nodes)
    return frozenset(nodes)


def _keepers(group: Group, world: World) -> frozenset[NodeName]:
    """Return the nodes that must keep advertising these Services over BGP although they are in maintenance."""
    may_advertise = partial(_may_advertise, world.cluster)
    is_broken = partial(_is_broken, world, group)
    return maintenance.keepers(group, world, may_advertise, is_broken)


def _may_advertise(cluster: Cluster, service: Service, node: NodeName) -> bool:
    return bool(listed_peers(service, cluster, node))


def _is_broken(world: World, group: Group, node: NodeName) -> bool:
    group_ips = {ip for service in group.services for ip in service.addresses}
    return serving.is_broken(node, group_ips, world, serving.Via.BGP) or _has_lost_routers(world.cluster, group, node)


def _has_lost_routers(cluster: Cluster, group: Group, node: NodeName) -> bool:
    """Return whether all of a node's sessions for these Services are down. It may have others, for other pools."""
    health = cluster.health.get(node)
    if health is None or not health.peers_down:
        return False
    states = {routes_at(peer, node, cluster) for peer in _peers_for(cluster, group, node)}
    return states == {Routes.NONE}


def _peers_for(cluster: Cluster, group: Group, node: NodeName) -> list[Peer]:
    return [peer for service in group.services for peer in listed_peers(service, cluster, node)]
