"""Which nodes could serve a Service if they got its traffic. It reads Pods, links and the configuration, and no speaker."""

from __future__ import annotations

from tests.support.simulated_cluster.cluster import Cluster, Pool, Service
from tests.support.simulated_cluster.node import Node
from tests.support.simulated_cluster.plan import FIRST, Network, advertised_in
from tests.support.simulated_cluster.pods import Pod
from tests.support.simulated_cluster.switch import Host, loss_between


def serving_nodes(cluster: Cluster, service: Service) -> set[Node]:
    """Return the nodes that lead to a Pod which is not terminating; if there are none, those that lead to any Pod."""
    return _serving_through(cluster, service, service.pool)


def common_nodes(cluster: Cluster, service: Service) -> set[Node]:
    """Return the nodes that could serve a Service, and all others on its IP that any node can serve.

    Another Service also counts if only the pool's other router reaches it. The routers may be redundant, and then a route from
    a node without its Pod would break it.
    """
    common = serving_nodes(cluster, service)
    for sharer in cluster.services_on(service.ip.host):
        if sharer is service:
            continue
        for mode in advertised_in(sharer.pool.mode, cluster.layout):
            if nodes := _serving_through(cluster, sharer, cluster.pools[mode]):
                common &= nodes
                break
    return common


def _serving_through(cluster: Cluster, service: Service, way_in: Pool) -> set[Node]:
    """The traffic comes through the network and the router of `way_in`."""
    entries = {node for node in cluster.nodes.values() if _can_receive(cluster, way_in, node)}
    entries.difference_update(service.pool.deselected)
    pods = cluster.control_plane.pods_of(service.workload)
    running = [pod for pod in pods if pod.runs and pod.vouched_for]
    lasting = [pod for pod in running if not pod.deleted]
    return _leading_to(cluster, service, entries, lasting) or _leading_to(cluster, service, entries, running)


def _leading_to(cluster: Cluster, service: Service, entries: set[Node], pods: list[Pod]) -> set[Node]:
    with_pod = {pod.node for pod in pods}
    if service.ip.policy == "Local":
        return entries & with_pod
    return {node for node in entries for other in with_pod if _are_linked(cluster, node, other)}


def _can_receive(cluster: Cluster, pool: Pool, node: Node) -> bool:
    if not _are_linked(cluster, cluster.switch.outsiders["client"], node, pool.network):
        return False
    is_refused = pool.router is not None and node in pool.router.refuses
    is_halting = node.kube_proxy.process.exited  # No speaker can run there either.
    return node.kube_proxy.synced and not is_halting and not is_refused


def _are_linked(cluster: Cluster, host: Host, other: Host, network: Network = FIRST) -> bool:
    is_one_way = 1 in {loss_between(host, other), loss_between(other, host)}
    return cluster.switch.passes(host, other, network) and not is_one_way
