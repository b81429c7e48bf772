"""Which nodes could serve a Service if they got its traffic. It reads Pods, links and the configuration, and no speaker."""

from __future__ import annotations

from tests.simulation.cluster.cluster import Cluster, Service
from tests.simulation.cluster.node import Node
from tests.simulation.cluster.plan import FIRST, Network
from tests.simulation.cluster.pods import Pod
from tests.simulation.cluster.switch import Host, loss_between


def serving_nodes(cluster: Cluster, service: Service) -> set[Node]:
    """Return the nodes that lead to a Pod which is not terminating; if there are none, those that lead to any Pod."""
    pods = cluster.control_plane.pods_of(service.workload)
    running = [pod for pod in pods if pod.runs and pod.vouched_for]
    lasting = [pod for pod in running if not pod.deleted]
    return _leading_to(cluster, service, lasting) or _leading_to(cluster, service, running)


def common_nodes(cluster: Cluster, service: Service) -> set[Node]:
    """Return the nodes that could serve a Service, and all others on its IP that any node can serve."""
    common = serving_nodes(cluster, service)
    for sharer in cluster.services_on(service.ip.host):
        if sharer is service:
            continue
        if nodes := serving_nodes(cluster, sharer):
            common &= nodes
    return common


def _leading_to(cluster: Cluster, service: Service, pods: list[Pod]) -> set[Node]:
    entries = {node for node in cluster.nodes.values() if _can_receive(cluster, service, node)}
    with_pod = {pod.node for pod in pods}
    if service.ip.policy == "Local":
        return entries & with_pod
    return {node for node in entries for other in with_pod if _are_linked(cluster, node, other)}


def _can_receive(cluster: Cluster, service: Service, node: Node) -> bool:
    pool = service.pool
    if not _are_linked(cluster, cluster.switch.outsiders["client"], node, pool.network):
        return False
    is_refused = pool.router is not None and node in pool.router.refuses
    return node.kube_proxy.synced and not is_refused and node not in pool.deselected


def _are_linked(cluster: Cluster, host: Host, other: Host, network: Network = FIRST) -> bool:
    is_one_way = 1 in {loss_between(host, other), loss_between(other, host)}
    return cluster.switch.passes(host, other, network) and not is_one_way
