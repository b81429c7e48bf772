"""Direct server return with BGP: divides an IP's connections among the nodes of one layer 2 segment. No I/O.

A node's *share* is the fraction of new connections that it serves. Every node of the segment computes the same shares, and
forwards each packet to the node that serves it. Example: the router's ECMP sends a connection to node a, and after a rehash to
node b. Both forward it to c, whose share it is in, so the connection survives.

divide() first looks for an *obstacle*, a reason why the IP can have no shares at all. Otherwise it weights the nodes, and
leaves out those that should not serve. Example: a has two Pods, b and c have one each, and c is unhealthy. Then a serves two
thirds, and b one third. decide/direct_return.py does the same for layer 2.
"""

from __future__ import annotations

from collections.abc import Hashable
from functools import lru_cache

from msgspec.structs import replace

from config.eligibility import selecting
from config.model import IPAddress, NodeName, PoolName
from speaker.bgp.advertising import eligibility
from speaker.bgp.advertising.sharing import with_shared_endpoints
from speaker.decide import election, memo, sharing
from speaker.decide.direct_return import NEEDS_HEALTH, Shares, interned, invalid_value
from speaker.decide.health import NodeHealth, Rules, Steers
from speaker.decide.sharing import Group
from speaker.decide.world import NO_NODES, Cluster, Service, TrafficPolicy, World
from speaker.steering.forwarding.bgp import segment
from speaker.steering.forwarding.bgp.inputs import ShareInputs, inputs_of
from speaker.steering.forwarding.bgp.route_policy import policy_conflict
from speaker.steering.forwarding.bgp.servers import ELSEWHERE, KEEPS_PACKETS, choose_servers, is_any_eligible


def routed_pool(service: Service, cluster: Cluster) -> PoolName | None:
    """Return a Service's pool, if the rules of BGP divide its connections.

    BGP's rules work wherever a packet arrives, so they also apply to an IP that layer 2 announces too, with two exceptions.
    A Local Service keeps the rules of layer 2, unless route failover shows that clients come through a router. And so does
    an IP on a network without a router: its clients use ARP, and the routers' segment does not say who can serve them.
    """
    config = cluster.config
    pool = election.pool_for(service, cluster)
    if isinstance(pool, election.Ineligible) or not segment.is_routed(pool, config):
        return None
    if not segment.is_announced(pool, config):
        return pool
    if not config.peers or not selecting(config.bgp_advertisements, pool, service.labels):
        return None
    if not selecting(config.l2_advertisements, pool, service.labels):
        return pool
    if segment.is_on_network_without_router(service.addresses, pool, cluster):
        return None
    keeps_layer2_rules = service.policy is TrafficPolicy.LOCAL and not service.route_failover
    return None if keeps_layer2_rules else pool


def divide(service: Service, address: IPAddress, pool: PoolName, world: World) -> Shares | str:
    """Return how a BGP IP's connections are divided among the nodes, or a message that says why they cannot be.

    `pool` comes from routed_pool(). One computation serves all Services on the IP, and all IPs that have the same nodes.
    """
    group = sharing.linked_group(service, world)
    if len(group.services) > 1:
        return sharing.for_group(_divide, group, world, address, pool)
    results: dict[Hashable, Shares | str] = memo.table(divide, world)
    key = _relevant_inputs(service, address, pool, world)
    if key not in results:
        results[key] = _divide(group, world, address, pool)
    return results[key]


def _relevant_inputs(service: Service, address: IPAddress, pool: PoolName, world: World) -> Hashable:
    """Return all that _divide() reads of an IP and its only Service. Whatever it begins to read must be added here."""
    cluster = world.cluster
    service = with_shared_endpoints(service, world)
    advertisements = selecting(cluster.config.bgp_advertisements, pool, service.labels)
    endpoints: Hashable = None  # With the policy Cluster, it does not matter where they are.
    if service.policy is TrafficPolicy.LOCAL:
        weights = frozenset((node, service.weights.get(node, 1)) for node in service.ready_nodes)
        endpoints = (weights, service.terminating_nodes, service.incomplete_nodes)
    return (
        pool,
        address.version,
        len(service.addresses),
        tuple(advertisement.name for advertisement in advertisements),
        tuple(election.node_ips(service, cluster).values()),
        tuple(health.penalty(address) for health in _with_faults(cluster)),
        endpoints,
        service.ready,
        service.kept_by,
        service.direct_return,
        service.affinity,
        service.route_failover,
    )


@lru_cache(maxsize=2)  # A Cluster is compared by identity.
def _with_faults(cluster: Cluster) -> tuple[NodeHealth, ...]:
    """Return the reports with a fault that affects only some IPs."""
    return tuple(health for health in cluster.health.values() if any(fault.network for fault in health.faults))


def _divide(group: Group, world: World, address: IPAddress, pool: PoolName) -> Shares | str:
    inputs = sharing.for_group(inputs_of, group, world, pool)
    return _obstacle(address, inputs) or _shares(address, inputs)


def _obstacle(address: IPAddress, inputs: ShareInputs) -> str:
    """Return why an IP cannot use direct server return on this node; empty if it can."""
    for service in inputs.services:
        if not service.direct_return:  # The value of the annotation.
            return f"{service.key} shares the IP; give it the annotation too"
        if service.direct_return != "true":
            return invalid_value(service)

    health = inputs.cluster.health.get(inputs.me)  # What this speaker publishes through memberlist.
    # `rules` is the version of the election rules that a speaker supports. Without memberlist, it publishes none.
    if health is None or health.rules == Rules.BASIC:
        return NEEDS_HEALTH
    if health.steers is Steers.NO or health.steering_facts is None:
        return "traffic steering is off or does not work; lbctl doctor says why"

    if not inputs.subnets_by_link(address.version):
        return f"it needs an Ethernet interface to the router that has an IPv{address.version} subnet and is in no VRF"
    return policy_conflict(address, inputs)


def _shares(address: IPAddress, inputs: ShareInputs) -> Shares:
    """Compute the fraction of an IP's new connections that each node serves under direct server return."""
    weights = _weights(inputs)
    if not any(service.ready for service in inputs.services):  # There is no usable endpoint anywhere.
        weights = {}
    nodes = sorted(weights)
    is_announced = segment.is_announced(inputs.pool, inputs.cluster.config)
    servers, left_out = choose_servers(nodes, address, inputs)
    if not servers and not is_any_eligible(nodes, address, inputs):
        relaxed = _with_partial_nodes(inputs)
        if is_announced and not is_any_eligible(nodes, address, relaxed):  # Its packets arrive by ARP or NDP alone.
            relaxed = replace(relaxed, needs_route=False)
        servers, left_out = choose_servers(nodes, address, relaxed)
    server_weights = {node: weights[node] for node in servers}
    if not server_weights:  # Each node then keeps the new connections that the router sends it.
        server_weights = {inputs.me: 1}
        left_out.pop(inputs.me, None)
    # A node on another segment is not reported as left out, because it may well hold a share there.
    reasons = {node: reason for node, reason in left_out.items() if reason != ELSEWHERE}
    peers = eligibility.peers_of_node(inputs.cluster, inputs.me)
    has_bfd = any(peer.bfd_profile for peer in peers)
    has_route_failover = any(service.route_failover for service in inputs.services)
    not_forwarding = [node for node, reason in left_out.items() if reason in KEEPS_PACKETS]
    shares = Shares(
        weights=server_weights,
        left_out=reasons,
        by_client=any(service.affinity for service in inputs.services),
        absent={node: weights[node] for node in left_out},
        router_waits=not has_bfd and not has_route_failover,
        survives_rehash=not any(inputs.cluster.health[node].bgp for node in not_forwarding),
    )
    return interned(shares)


def _with_partial_nodes(inputs: ShareInputs) -> ShareInputs:
    """Return the inputs with those nodes allowed that serve only some Services of a shared IP.

    They advertise it a moment after the loss of the last node that serves all. Their rules must agree before that.
    """
    services = tuple(replace(service, nodes_without_sharers=NO_NODES) for service in inputs.services)
    examples = tuple((replace(service, nodes_without_sharers=NO_NODES), count) for service, count in inputs.examples)
    return replace(inputs, services=services, examples=examples)


def _weights(inputs: ShareInputs) -> dict[NodeName, int]:
    """Return each node's weight in the division of connections, by externalTrafficPolicy.

    With Cluster, all nodes are equal. With Local, a node's weight is its number of Pods; on a shared IP, the lowest number.
    """
    weights: dict[NodeName, int] = {}
    for service in inputs.services:
        if service.policy is TrafficPolicy.CLUSTER:
            continue
        for node in service.ready_nodes:
            pods = service.weights.get(node, 1)  # Terminating Pods have no weight, but still serve.
            weights[node] = min(pods, weights.get(node, pods))
    return weights or dict.fromkeys(inputs.cluster.nodes, 1)


def event_writer(cluster: Cluster) -> NodeName | None:
    """Return the node that writes Events: the first by name that has a speaker and a BGPPeer."""
    for node in sorted(cluster.members or cluster.nodes):
        if eligibility.peers_of_node(cluster, node):
            return node
    return None
