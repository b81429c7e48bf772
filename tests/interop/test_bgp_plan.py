"""From the YAML that users write to BIRD's tables: at every step BIRD has what was planned, and nothing else."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from ipaddress import IPv6Address, ip_address, ip_interface
from pathlib import Path

import msgspec
import pytest

from config.compile import compile_config
from config.cross_validation import PasswordSecret, ValidationContext
from config.model import InterfaceName, NodeName, PeerName
from config.yaml_text import load_all
from lab.routers.model import Kind, Neighbor, Router
from lab.routers.process import Daemon, started
from speaker.bgp.advertising.route_table import RouteTable
from speaker.bgp.advertising.routes import decide
from speaker.bgp.model import Prefix, Route
from speaker.bgp.peers.model import NodeFacts, PeeringSet
from speaker.bgp.peers.neighbors import resolve_peerings
from speaker.decide.reason import Reason
from speaker.decide.world import Cluster, Node, Service, TrafficPolicy
from tests.interop.bgp import Running, running
from tests.interop.peers import BIRD_NS, wired
from tests.support.builders_speaker import a_service
from tests.support.marks import core

pytestmark = [core, pytest.mark.needs("root", "bird")]

YAML = """
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {name: pool, namespace: metallb-system}
spec: {addresses: [198.18.0.0/24, "2001:db8:9::/120"]}
---
apiVersion: metallb.io/v1beta1
kind: Community
metadata: {name: names, namespace: metallb-system}
spec: {communities: [{name: no-advertise, value: "65535:65282"}, {name: rack, value: "large:65000:1:2"}]}
---
apiVersion: metallb.io/v1beta2
kind: BGPPeer
metadata: {name: outside, namespace: metallb-system}
spec:
  {myASN: 65000, peerASN: 65001, peerAddress: 198.51.100.1, holdTime: 9s, passwordSecret: {name: outside}, connectTime: 5s,
   dualStackAddressFamily: true}
---
apiVersion: metallb.io/v1beta2
kind: BGPPeer
metadata: {name: inside, namespace: metallb-system}
spec:
  {myASN: 65000, dynamicASN: internal, peerAddress: "2001:db8:2::1", holdTime: 9s, dualStackAddressFamily: true,
   enableGracefulRestart: true}
---
apiVersion: metallb.io/v1beta2
kind: BGPPeer
metadata: {name: without-vrf, namespace: metallb-system}
spec: {myASN: 65000, peerASN: 65002, peerAddress: 198.51.100.77, vrf: missing}
---
apiVersion: metallb.io/v1beta1
kind: BGPAdvertisement
metadata: {name: each, namespace: metallb-system}
spec: {localPref: 300, communities: ["65000:1", rack]}
---
apiVersion: metallb.io/v1beta1
kind: BGPAdvertisement
metadata: {name: wide, namespace: metallb-system}
spec: {aggregationLength: 24, aggregationLengthV6: 120, peers: [outside, nobody], communities: ["65000:2"]}
"""
MARKED = """---
apiVersion: metallb.io/v1beta1
kind: BGPAdvertisement
metadata: {name: marked, namespace: metallb-system}
spec: {localPref: 300, serviceSelectors: [{matchLabels: {mark: "yes"}}], communities: [no-advertise]}
"""
BIRD = Router(
    kind=Kind.BIRD,
    asn=65001,
    router_id="198.51.100.1",
    neighbors=(
        Neighbor(name="outside", asn=65000, address="198.51.100.10", local="198.51.100.1", password="s3cret {;}"),
        Neighbor(name="inside", asn=65000, own_asn=65000, address="2001:db8:2::10", local="2001:db8:2::1"),
    ),
)
ME = NodeName("node")
OUR_ADDRESSES = {4: ip_address("198.51.100.10"), 6: ip_address("2001:db8:2::10")}
SITE = NodeFacts(
    node=ME,
    namespace="metallb-system",
    links={InterfaceName("bird"): (ip_interface("198.51.100.10/24"), ip_interface("2001:db8:2::10/64"))},
    secrets={"outside": b"s3cret {;}"},
)


@dataclass(frozen=True, slots=True)
class Seen:
    """A route as far as it is ours to decide. Preferences stay inside an AS."""

    next_hop: str
    local_pref: int | None
    communities: frozenset[str]


def tables(router: Daemon) -> dict[str, dict[str, Seen]]:
    """What each of the two sessions brought."""
    found: dict[str, dict[str, Seen]] = {"outside": {}, "inside": {}}
    for prefix, paths in router.routes().items():
        for one in paths:
            preference = one.local_pref if one.neighbor == "inside" else None
            found[one.neighbor][prefix] = Seen(one.next_hop, preference, one.communities)
    return found


def planned(table: RouteTable, sight: PeeringSet) -> dict[str, dict[str, Seen]]:
    """The same of what was decided."""
    return {
        peering.peer: {
            str(prefix): _planned(prefix, route, internal=peering.neighbor.local_as == peering.neighbor.peer_as)
            for prefix, route in table.routes[peering.neighbor.key].items()
        }
        for peering in sight.peerings
    }


def _planned(prefix: Prefix, route: Route, *, internal: bool) -> Seen:
    hop = route.next_hop or OUR_ADDRESSES[prefix.version]
    return Seen(str(hop), (route.local_pref or 100) if internal else None, frozenset(map(str, route.communities)))


@pytest.fixture
def cables() -> Iterator[None]:
    with wired():
        yield


@pytest.fixture
def bird(tmp_path: Path) -> Iterator[Daemon]:
    with wired(), started(BIRD, BIRD_NS, tmp_path / "bird") as made:
        yield made


def a_cluster(yaml: str, *, node: Node) -> Cluster:
    around = ValidationContext(
        nodes={ME: dict(node.labels)},
        node=ME,
        secrets={"outside": PasswordSecret("kubernetes.io/basic-auth", True)},
    )
    compiled = compile_config(load_all(yaml), {}, {}, around)
    assert not compiled.problems
    return Cluster(compiled.config, {ME: node}, None)


WEB = a_service("web", "198.18.0.1 2001:db8:9::1", ready_on="node other")
API = a_service("api", "198.18.0.2", ready_on="node", policy=TrafficPolicy.LOCAL)
STEPS: Mapping[str, tuple[str, Node, tuple[Service, ...], set[str]]] = {
    "two Services": (YAML, Node(ME), (WEB, API), {"198.18.0.1/32", "2001:db8:9::1/128", "198.18.0.2/32"}),
    "one loses its endpoint here": (
        YAML,
        Node(ME),
        (WEB, msgspec.structs.replace(API, ready_nodes={NodeName("other"): 1})),
        {"198.18.0.1/32", "2001:db8:9::1/128"},
    ),
    "an advertisement for one of them": (
        YAML + MARKED,
        Node(ME),
        (msgspec.structs.replace(WEB, labels={"mark": "yes"}), API),
        {"198.18.0.1/32", "2001:db8:9::1/128", "198.18.0.2/32"},
    ),
    "the node is excluded": (YAML, Node(ME, excluded=True), (WEB, API), set()),
    "it is back, with another address": (
        YAML,
        Node(ME),
        (msgspec.structs.replace(WEB, addresses=(IPv6Address("2001:db8:9::5"),)),),
        {"2001:db8:9::5/128"},
    ),
}


@pytest.mark.parity(
    *(f"BGP > validate configuration changes > should work after subsequent configuration updates > IPV{one}" for one in (4, 6))
)
async def test_bird_routes_follow_configuration_changes(bird: Daemon, tmp_path: Path) -> None:
    table = RouteTable()
    async with running(tmp_path / "run") as us:
        for what, (yaml, node, services, expected) in STEPS.items():
            sight = take(table, us, a_cluster(yaml, node=node), services)
            plan = planned(table, sight)
            assert plan["inside"].keys() == expected, what
            await us.until(lambda: tables(bird) == plan, f"{what}: {plan}")  # noqa: B023
        aggregates = {"198.18.0.0/24", "2001:db8:9::/120"}
        assert plan["outside"].keys() - plan["inside"].keys() == aggregates & plan["outside"].keys() == {"2001:db8:9::/120"}
        verdicts = {verdict.peer: verdict.reason for verdict in table.verdicts(WEB.key)}
        assert verdicts[PeerName("without-vrf")] is Reason.PEER_REFUSED
        assert "s3cret" not in f"{us.log.lines}{sight}{SITE}{table.routes}"


def take(table: RouteTable, us: Running, cluster: Cluster, services: tuple[Service, ...]) -> PeeringSet:
    """Do what a speaker does after any change."""
    sight = resolve_peerings(cluster.config, SITE)
    assert [problem.path for problem in sight.problems] == ["spec.vrf"]
    table.set_peerings(sight)
    for key in table.decisions.keys() - {service.key for service in services}:
        table.forget(key)
    for service in services:
        table.adopt(decide(service, cluster, ME))
    us.want([peering.neighbor for peering in sight.peerings], table.routes)
    return sight


DYNAMIC = """
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {name: pool, namespace: metallb-system}
spec: {addresses: [198.18.0.0/24]}
---
apiVersion: metallb.io/v1beta2
kind: BGPPeer
metadata: {name: dynamic, namespace: metallb-system}
spec: {myASN: 65000, dynamicASN: external, peerAddress: 198.51.100.1, holdTime: 9s}
---
apiVersion: metallb.io/v1beta1
kind: BGPAdvertisement
metadata: {name: each, namespace: metallb-system}
"""


@pytest.mark.usefixtures("cables")
async def test_dynamic_external_peer_gets_routes_only_with_another_asn(tmp_path: Path) -> None:
    cluster, asns, table = a_cluster(DYNAMIC, node=Node(ME)), dict[PeerName, int](), RouteTable()
    table.adopt(decide(a_service("web", "198.18.0.1"), cluster, ME))

    async with running(tmp_path / "run") as us:

        def learn() -> dict[PeerName, int]:
            """Do what a speaker does when a router has said something."""
            for state in us.supervisor.sessions.states.values():
                if state.peer is not None:
                    asns[PeerName(state.neighbor.name)] = state.peer.asn
            sight = resolve_peerings(cluster.config, replace(SITE, asns=dict(asns)))
            table.set_peerings(sight)
            us.want([peering.neighbor for peering in sight.peerings], table.routes)
            return asns

        for asn, told in ((65000, False), (4200000001, True), (65009, True)):
            changed = replace(BIRD, asn=asn, neighbors=(replace(BIRD.neighbors[0], password=""),))
            with started(changed, BIRD_NS, tmp_path / "bird") as router:
                await us.until(lambda: learn() == {"dynamic": asn}, f"AS {asn} is learned")  # noqa: B023
                if told:
                    await us.until(lambda: "198.18.0.1/32" in router.routes(), f"AS {asn} has the route")
                assert router.routes().keys() <= ({"198.18.0.1/32"} if told else set())
