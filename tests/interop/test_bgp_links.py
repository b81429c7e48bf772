"""Beyond MetalLB, against FRR and BIRD: unnumbered peers without FRR, GTSM (RFC 5082), shares of traffic by endpoints."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace
from ipaddress import ip_address, ip_network
from pathlib import Path

import msgspec
import pytest

from config.model import BgpAdvertisement, Config, InterfaceName, NodeName, Peer, PeerName, PoolName
from lab.routers.model import EXTERNAL, Kind, Router
from lab.routers.model import Neighbor as Speaker
from lab.routers.process import Daemon, started
from speaker.bgp.advertising.route_table import RouteTable
from speaker.bgp.advertising.routes import decide
from speaker.bgp.model import Neighbor, NeighborKey, Prefix, Route
from speaker.bgp.peers.model import NodeFacts
from speaker.bgp.peers.neighbors import resolve_peerings
from speaker.bgp.peers.router_watch import RouterWatch
from speaker.bgp.sessions.health import ConnectResult
from speaker.bgp.sessions.probe import probe
from speaker.decide.world import Cluster, Node, TrafficPolicy
from tests.interop.bgp import Running, running
from tests.interop.node import addresses_of
from tests.interop.peers import FRR_NS, US, wired
from tests.support.builders_speaker import a_pool, a_service
from tests.support.networks.hosts import ip
from tests.support.wires import at_work

pytestmark = [pytest.mark.needs("root", "vtysh", "bird")]

PORT = InterfaceName("frr")
FRR = Router(
    kind=Kind.FRR,
    asn=65001,
    router_id="192.0.2.1",
    paths=4,
    neighbors=(
        Speaker(name="unnumbered", asn=EXTERNAL, interface="port"),
        Speaker(name="secured", asn=65010, address="192.0.2.10", ttl_security=True),
        Speaker(name="one", asn=65010, address="192.0.2.21"),
        Speaker(name="three", asn=65010, address="192.0.2.22"),
    ),
)


@pytest.fixture
def frr(tmp_path: Path) -> Iterator[Daemon]:
    with wired(), started(FRR, FRR_NS, tmp_path / "frr") as made:
        yield made


@asynccontextmanager
async def watching(us: Running) -> AsyncIterator[RouterWatch]:
    made = RouterWatch(us.changed.set, us.log)
    async with at_work(made.run()) as task:
        yield made
        assert not task.done(), task


@pytest.mark.interop("unnumbered > FRR")
@pytest.mark.parity(
    *(
        f"FRR Unnumbered BGP > Session is established and route is advertised > {family} without BFD"
        for family in ("IPV4", "IPV6", "DUALSTACK")
    )
)
async def test_an_unnumbered_router_is_found_and_gets_routes_of_both_families(frr: Daemon, tmp_path: Path) -> None:
    peer = Peer(PeerName("leaf"), 65010, dynamic_asn="external", interface=PORT, hold_time_s=9.0, keepalive_time_s=3.0)
    config, here = Config(peers=(peer,)), NodeFacts(node=NodeName("node"), namespace="metallb-system", links=addresses_of(US))
    async with running(tmp_path / "run") as us, watching(us) as watch:
        first = resolve_peerings(config, here)
        assert [one.code for one in first.problems] == ["no-router"]
        watch.want(first.unnumbered)
        await us.until(lambda: watch.routers.keys() == {PORT}, "FRR's advertisement is heard")
        (peering,) = resolve_peerings(config, replace(here, routers=watch.routers, asns={peer.name: 65001})).peerings
        routes = {ip_network(text): Route(ip_network(text), hop) for text, hop in (
            ("198.18.0.1/32", peering.neighbor.local), ("2001:db8:9::1/128", None),
        )}  # fmt: skip
        us.want([peering.neighbor], {peering.neighbor.key: routes})

        def hops(family: str, prefix: str) -> list[tuple[str, str]]:
            found = json.loads(frr.query(f"show {family} route {prefix} json")).get(prefix, [])
            return [(hop.get("ip", ""), hop.get("interfaceName", "")) for one in found for hop in one["nexthops"]]

        way = [(str(peering.neighbor.local), "port")]
        await us.until(
            lambda: hops("ip", "198.18.0.1/32") == way, "FRR's kernel table has the IPv4 route by our link-local address"
        )
        await us.until(lambda: hops("ipv6", "2001:db8:9::1/128") == way, "and the IPv6 route")
        assert await probe(peering.neighbor) is ConnectResult.IN_USE
        other_port = msgspec.structs.replace(peering.neighbor, port=1179)
        assert await probe(other_port) is ConnectResult.REFUSED, "a trial connection takes the same way"


@pytest.mark.usefixtures("frr")
async def test_link_bandwidth_weights_ecmp(tmp_path: Path) -> None:
    endpoints = {NodeName("one"): 1, NodeName("three"): 3}
    service = msgspec.structs.replace(a_service(address="198.18.0.1", policy=TrafficPolicy.LOCAL), ready_nodes=endpoints)
    config = Config(
        pools={PoolName("pool"): a_pool("pool", "198.18.0.0", "198.18.0.255")},
        bgp_advertisements=(BgpAdvertisement("ad", frozenset({PoolName("pool")}), weighted=True),),
    )
    cluster = Cluster(config, {name: Node(name) for name in endpoints}, None)
    neighbors, routes = list[Neighbor](), dict[NeighborKey, Mapping[Prefix, Route]]()
    for host, node in enumerate(endpoints, 21):
        source = ip_address(f"192.0.2.{host}")
        ip(US, f"address add {source}/24 dev {PORT}")
        peer = Peer(PeerName(node), 65010, 65001, address=ip_address("192.0.2.1"), source_address=source)
        table = RouteTable()
        around = resolve_peerings(
            Config(peers=(peer,)), NodeFacts(node=node, namespace="metallb-system", links=addresses_of(US))
        )
        table.set_peerings(around)
        table.adopt(decide(service, cluster, node))
        neighbors += (one.neighbor for one in around.peerings)
        routes |= table.routes
    async with running(tmp_path / "run") as us:
        us.want(neighbors, routes)

        def shares() -> dict[str, int]:
            (found,) = json.loads(ip(FRR_NS, "route show 198.18.0.1", "-j")) or [{}]
            return {hop["gateway"]: hop["weight"] for hop in found.get("nexthops", [])}

        def proportional() -> bool:
            now = shares()
            if now.keys() != {"192.0.2.21", "192.0.2.22"}:
                return False
            return now["192.0.2.21"] == now["192.0.2.22"] // 3  # FRR 10.3 scales the largest weight to 254, and rounds down.

        await us.until(proportional, "FRR's kernel sends three times as much to the node with three endpoints")
