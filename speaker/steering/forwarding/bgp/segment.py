"""Finds the interfaces on which BGP routers deliver a pool's packets to this node. No I/O.

Example: a pool is advertised to the BGPPeer 10.0.0.1, which is in the subnet of eth1. Its packets then arrive on eth1, and the
nodes on that subnet are this node's *segment*. Direct server return divides connections only within a segment, whose
nodes reply to clients the same way.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import lru_cache

from config.model import Config, IPAddress, Peer, PoolName
from config.networks import Network
from config.selectors import selects
from speaker.decide.world import Cluster, Link, Node, World
from speaker.layer2 import arrival


def is_routed(pool: PoolName, config: Config) -> bool:
    """Return whether BGP advertises a pool."""
    return any(pool in advertisement.pools for advertisement in config.bgp_advertisements)


def is_announced(pool: PoolName, config: Config) -> bool:
    """Return whether layer 2 announces a pool. It may be routed as well."""
    return any(pool in advertisement.pools for advertisement in config.l2_advertisements)


def is_on_network_without_router(addresses: Collection[IPAddress], pool: PoolName, cluster: Cluster) -> bool:
    """Return whether a Service's IPs are in subnets of the nodes, none of which has a BGP router of their pool."""
    subnets = [subnet for subnet in _node_subnets(cluster) if any(address in subnet for address in addresses)]
    if not subnets:
        return False
    routers = [peer.address for peer in _peers_of_pool(pool, cluster.config) if peer.address is not None]
    return not any(router in subnet for router in routers for subnet in subnets)


@lru_cache(maxsize=2)  # A Cluster is compared by identity.
def _node_subnets(cluster: Cluster) -> frozenset[Network]:
    """Return the subnets that the speakers report. A node that lacks one must come to the same result as the others."""
    return frozenset(own.network for health in cluster.health.values() for own in health.addresses)


def router_links(pool: PoolName, world: World) -> list[Link]:
    """Return the interfaces that lead to the routers of a pool."""
    node = world.cluster.nodes.get(world.me, Node(world.me))
    peers = _peers_of_pool(pool, world.cluster.config)
    own_peers = [peer for peer in peers if selects(peer.node_selectors, node.labels)]
    links: set[Link] = set()
    # A node that has just lost its BGPPeers may still have connections, so it stays in its segment.
    for peer in own_peers or peers:
        links.update(_links_to(peer, node, world.links))
    return [link for link in world.links if link in links and arrival.is_usable(link)]


def _peers_of_pool(pool: PoolName, config: Config) -> list[Peer]:
    listed: set[str] = set()
    for advertisement in config.bgp_advertisements:
        if pool not in advertisement.pools:
            continue
        if advertisement.peers is None:
            return list(config.peers)
        listed |= advertisement.peers
    return [peer for peer in config.peers if peer.name in listed]


def _links_to(peer: Peer, node: Node, links: tuple[Link, ...]) -> list[Link]:
    """Return the interfaces that lead to a BGP peer.

    A router that is not on a connected subnet is probably behind the default gateway, or else on the Node's network.
    A wrong choice does no harm: packets that arrive on another interface stay on this node.
    """
    if peer.vrf:
        return []
    if peer.address is None:
        return [link for link in links if link.name == peer.interface]
    adjacent = [link for link in links if link.has_neighbor(peer.address)]
    with_gateway = [link for link in links if link.gateways]
    with_node_address = [link for link in links if any(map(link.has_neighbor, node.addresses))]
    return adjacent or with_gateway or with_node_address
