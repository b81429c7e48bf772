"""Finds the interfaces, or *links*, on which an IP's packets arrive at this node, so that the rules can be hooked there.

The results are cached, because a change of the cluster has the forwarder ask about every IP.
"""

from __future__ import annotations

from config.model import IPAddress, PoolName
from speaker.decide.sharing import services_at
from speaker.decide.world import Link, World
from speaker.layer2 import arrival
from speaker.steering.forwarding.bgp import segment
from speaker.steering.forwarding.bgp.shares import routed_pool


class IpLinks:
    """A cache of each IP's interfaces. Call update() with each change."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._links_by_pool: dict[tuple[PoolName | None, bool], list[list[Link]]] = {}
        self._links_by_ip: dict[tuple[IPAddress, bool], list[Link]] = {}

    def update(self, world: World) -> None:
        """Store a new snapshot of the cluster, and clear the caches if it outdates them."""
        before = self._world
        self._world = world
        same_links = world.links is before.links
        same_config = world.cluster.config is before.cluster.config
        same_node = world.cluster.nodes.get(world.me) == before.cluster.nodes.get(world.me)
        # A Service has at most two IPs, so a much larger cache must hold IPs of deleted Services.
        has_deleted_ips = len(self._links_by_ip) > 4 * len(world.services)
        if not (same_links and same_config and same_node) or has_deleted_ips:
            self._links_by_pool.clear()
            self._links_by_ip.clear()

    def links(self, address: IPAddress, *, routed: bool) -> list[Link]:
        """Return the interfaces on which an IP's packets arrive. A `routed` IP has or had direct server return by BGP."""
        links = self._links_by_ip.get((address, routed))
        if links is None:
            links = self._links_by_ip[address, routed] = self._find_links(address, routed=routed)
        return links

    def _find_links(self, address: IPAddress, *, routed: bool) -> list[Link]:
        pool = self._pool_of(address)
        if (pool, routed) not in self._links_by_pool:
            self._links_by_pool[pool, routed] = arrival_links(pool, self._world, routed=routed)
        arrives_on = (link for links in self._links_by_pool[pool, routed] for link in arrival.links_for(address, links))
        return list(dict.fromkeys(arrives_on))

    def _pool_of(self, address: IPAddress) -> PoolName | None:
        """Return the name of an IP's pool, or None.

        An invalid pool has no ranges, so it can be found only through the IP's Services.
        """
        cluster = self._world.cluster
        if pool := cluster.config.pool_of((address,)):
            return pool.name
        services = services_at(address, self._world)
        return routed_pool(services[0], cluster) if services else None


def arrival_links(name: PoolName | None, world: World, *, routed: bool) -> list[list[Link]]:
    """Return a list of interfaces for each way by which a pool's packets arrive: from its BGP routers, or in layer 2.

    For a pool with both, the routers count only if the IP is `routed`.
    """
    config = world.cluster.config
    if name is None:
        return [arrival.announcing_links(None, world)]
    if not segment.is_routed(name, config):
        return [arrival.announcing_links(config.pools.get(name), world)]
    if not segment.is_announced(name, config):
        return [segment.router_links(name, world)]
    announcing = arrival.announcing_links(config.pools.get(name), world)
    return [segment.router_links(name, world), announcing] if routed else [announcing]
