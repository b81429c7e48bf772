"""Builds peers, advertisements and Services as frozen values, and the route table that follows from them."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from ipaddress import ip_address, ip_interface
from typing import Any, Final

from config.model import BgpAdvertisement, Community, Config, InterfaceName, NodeName, Peer, PeerName, PoolName
from speaker.bgp.advertising.route_table import RouteTable
from speaker.bgp.advertising.routes import decide
from speaker.bgp.model import Route
from speaker.bgp.peers.model import NodeFacts, PeeringSet
from speaker.bgp.peers.neighbors import resolve_peerings
from speaker.decide.world import Cluster, Node, Service
from tests.support.builders_speaker import a_pool, a_service

ME: Final = NodeName("a")
POOLS = (
    a_pool("default", "198.51.100.0", "198.51.100.255"),
    a_pool("six", "2001:db8:9::", "2001:db8:9::ffff"),
    replace(a_pool("dual", "203.0.113.0", "203.0.113.255"), ranges=(
        *a_pool("dual", "203.0.113.0", "203.0.113.255").ranges,
        *a_pool("dual", "2001:db8:a::", "2001:db8:a::ffff").ranges,
    )),
)  # fmt: skip
SITE = NodeFacts(
    node=ME,
    namespace="metallb-system",
    labels={"rack": "1"},
    links={InterfaceName("eth0"): (ip_interface("192.0.2.10/24"), ip_interface("2001:db8:1::10/64"))},
)
NO_SIX = replace(SITE, links={InterfaceName("eth0"): (ip_interface("192.0.2.10/24"),)})
RED = Community((65000, 1))
BLUE = Community((65000, 2))
LARGE = Community((65000, 1, 2))


def an_ad(name: str = "ad", *, pools: str = "default six dual", peers: str = "", **more: Any) -> BgpAdvertisement:
    more["communities"] = frozenset(more.get("communities", ()))
    listed = frozenset(PeerName(one) for one in peers.split()) or None
    return BgpAdvertisement(name, frozenset(PoolName(one) for one in pools.split()), peers=listed, **more)


def a_cluster(*ads: BgpAdvertisement, node: Node | None = None, broken: str = "", **more: Any) -> Cluster:
    config = Config(
        pools={pool.name: pool for pool in POOLS},
        bgp_advertisements=ads,
        broken_pools=frozenset(PoolName(name) for name in broken.split()),
    )
    own = node or Node(ME, {"rack": "1"})
    return Cluster(config, {own.name: own, NodeName("b"): Node(NodeName("b"))}, None, **more)


def web(address: str = "198.51.100.7", **more: Any) -> Service:
    return a_service(address=address, **more)


def router(name: str, host: int, **more: Any) -> Peer:
    return Peer(PeerName(name), 65000, 65001, **({"address": ip_address(f"192.0.2.{host}")} | more))


ONE, TWO = router("one", 1), router("two", 2)


def peering_set(*peers: Peer, site: NodeFacts = SITE) -> PeeringSet:
    return resolve_peerings(Config(peers=peers), site)


def a_table(services: Iterable[Service], cluster: Cluster, around: PeeringSet) -> RouteTable:
    table = RouteTable()
    table.set_peerings(around)
    for service in services:
        table.adopt(decide(service, cluster, ME))
    table.check_invariants()
    return table


def advertised(table: RouteTable) -> dict[str, dict[str, Route]]:
    """Peer's address → prefix → route."""
    return {str(key.peer): {str(prefix): route for prefix, route in routes.items()} for key, routes in table.routes.items()}
