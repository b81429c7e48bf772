"""MetalLB's BGP and BFD end-to-end tests, with FRR, BIRD and traffic (bgp_network.py).

Every test has IPv4, IPv6 and dual-stack Services at once, and compares the routers' whole tables. Those with the default peers
come first, so that they share their sessions.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any

import pytest
import pytest_asyncio

from lab.cluster.handle import SYSTEM
from lab.harness.stage import BACKENDS, NAMESPACE
from lab.observation import daemons
from lab.routers.watch import watching
from lab.waiting import until
from metallb_py.kube import resources
from tests.e2e.bgp_network import EVERY_APP, FOREIGN, NODES, Network, Routes, Spec, host_route, ips, ips_of, network, on
from tests.support.labs import Lab

pytestmark = [pytest.mark.needs("root", "nginx", "nft", "bird", "vtysh"), pytest.mark.asyncio(loop_scope="module")]

BOTH = ("IPV4", "IPV6")
ALL = (*BOTH, "DUALSTACK")
CHANGES, NODE, SERVICE = "BGP > validate configuration changes", "BGP Node Selector", "BGP Service Selector"
FIRST, SECOND = {"ipAddressPools": ["first"]}, {"ipAddressPools": ["second"]}
IN_FIRST = "web api db"
AGGREGATED = {**FIRST, "aggregationLength": 26, "aggregationLengthV6": 122}
AGGREGATES = ("203.0.113.0/26", "2001:db8:113::/122")
NO_ADVERTISE = "65535:65282"


def titles(pattern: str, entries: Iterable[str] = BOTH) -> pytest.MarkDecorator:
    """MetalLB's titles: each entry in place of `{}`, or else as the last part."""
    return pytest.mark.parity(*(pattern.format(one) if "{}" in pattern else f"{pattern} > {one}" for one in entries))


def apps(*names: str) -> Spec:
    return {"serviceSelectors": [{"matchLabels": {"app": name}} for name in names]}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def net(lab: Lab) -> AsyncIterator[Network]:
    async with network(lab) as made:
        yield made


def case(name: str, advertisements: list[Spec], routes: list[Routes], *marks: pytest.MarkDecorator) -> Any:
    return pytest.param(advertisements, routes, id=name, marks=marks)


def attributes(name: str, spec: Spec, routes: Routes, prefix: str = "", families: Iterable[str] = BOTH) -> Any:
    title = f"{CHANGES} > configure bgp advertisement and verify it gets propagated > {prefix}{{}} - {name}"
    return case(name, [spec, SECOND], [replace(routes, apps=IN_FIRST), Routes("other")], titles(title, families))


def node_selectors(name: str, first: str, second: str, families: Iterable[str] = ("IPV4",)) -> list[Any]:
    one, other = {"nodeSelectors": on(first)}, {"nodeSelectors": on(second)}
    return [
        case(
            f"two pools, {name}",
            [{**FIRST, **one}, {**SECOND, **other}],
            [*([Routes(IN_FIRST, first)] if first else []), Routes("other", second)],
            titles(
                f"{NODE} > Two services, two distinct advertisements with different node selectors > {{}} - {name}", families
            ),
        ),
        case(
            f"one pool, {name}",
            [{**FIRST, **one, "communities": ["64512:1"]}, {**FIRST, **other, "communities": ["64512:2"]}],
            [
                Routes(IN_FIRST, node, communities="64512:1 " * (node in first) + "64512:2" * (node in second))
                for node in {*first.split(), *second.split()}
            ],
            titles(f"{NODE} > Single service, two advertisement with different node selectors FRR > {{}} - {name}", families),
        ),
    ]


R1, R2 = {"peers": ["r1-4", "r1-6"]}, {"peers": ["r2-4", "r2-6"]}
PEER_SELECTOR = (*ALL, "DUALSTACK - force V6 only")
ADVERTISEMENTS = [
    case(
        "password from a Secret",
        [{}],
        [Routes()],
        titles("BGP > validate external containers are paired with nodes > {} with Secret Ref set for BGPPeer CR"),
    ),
    attributes("community", {**FIRST, "communities": [NO_ADVERTISE]}, Routes(communities=NO_ADVERTISE)),
    attributes("localpref", {**FIRST, "localPref": 50}, Routes(local_pref=50)),
    attributes("community from CRD", {**FIRST, "communities": ["rack"]}, Routes(communities="64512:9")),
    attributes(
        "community and localpref",
        {**FIRST, "communities": [NO_ADVERTISE], "localPref": 50},
        Routes(communities=NO_ADVERTISE, local_pref=50),
    ),
    attributes(
        "large community and localpref",
        {**FIRST, "communities": ["large:1:2:3"], "localPref": 50},
        Routes(communities="large:1:2:3", local_pref=50),
        prefix="FRR - ",
    ),
    attributes(
        "ip pool selector",
        {"ipAddressPoolSelectors": [{"matchLabels": {"pool": "first"}}], "localPref": 50},
        Routes(local_pref=50),
        families=["IPV4"],
    ),
    case(
        "overlapping advertisements",
        [{"communities": ["64512:1"]}, {**apps("web"), "communities": ["64512:2"]}],
        [Routes("web other", communities="64512:1 64512:2"), Routes("api db", communities="64512:1")],
        pytest.mark.parity(f"{CHANGES} > IPV4 - overlapping bgp advertisements union communities for the same prefix"),
        titles(
            f"{SERVICE} > Overlapping BGP advertisements where selected service gets all communities and "
            "staged gets shared only"
        ),
    ),
    case(
        "one peer",
        [R1],
        [Routes(routers="r1")],
        titles(
            "BGP Peer Selector > A service IP will not be advertised to peers outside the BGPAdvertisement peers list",
            PEER_SELECTOR,
        ),
    ),
    case(
        "two peers",
        [{**R1, "communities": ["64512:1"]}, {**R2, "communities": ["64512:2"]}],
        [Routes(routers="r1", communities="64512:1"), Routes(routers="r2", communities="64512:2")],
        titles(
            "BGP Peer Selector > A service advertised through two different bgpadvertisements to two different peers",
            PEER_SELECTOR,
        ),
    ),
    *node_selectors("two on first, two on second", "n1 n2", "n2 n3"),
    *node_selectors("one on first, two on second", "n1", "n2 n3", BOTH),
    *node_selectors("zero on first, two on second", "", "n2 n3"),
    case(
        "pool and Service selector",
        [{**FIRST, **apps("web")}],
        [Routes("web")],
        titles(f"{SERVICE} > Pool and service selectors together"),
    ),
    case(
        "two Service selectors",
        [apps("web", "api")],
        [Routes("web api other")],
        titles(f"{SERVICE} > Multiple service selectors"),
    ),
    case(
        "an aggregate and selected host routes",
        [AGGREGATED, apps("api")],
        [Routes("api", prefixes=AGGREGATES)],
        titles(f"{SERVICE} > Service selectors with split aggregation length advertisements"),
    ),
    case(
        "communities by Service selector",
        [{**apps("api"), "communities": ["64512:1"]}, {**apps("db"), "communities": ["64512:2"]}],
        [Routes("api", communities="64512:1"), Routes("db", communities="64512:2")],
        titles(f"{SERVICE} > Non-overlapping BGP advertisements apply distinct communities by service selector"),
    ),
]


@pytest.mark.parametrize(("advertisements", "routes"), ADVERTISEMENTS)
async def test_routers_get_what_the_advertisements_select(
    net: Network, advertisements: list[Spec], routes: list[Routes]
) -> None:
    await net.start(**{f"ad{number}": one for number, one in enumerate(advertisements)})
    await net.has(*routes)


@titles("BGP > BGP advertisement updates of communities and localpref and aggregation length")
async def test_routes_follow_an_updated_advertisement(net: Network) -> None:
    await net.start(ad={**FIRST, "communities": ["64512:1"], "localPref": 50})
    await net.has(Routes(IN_FIRST, communities="64512:1", local_pref=50))
    await net.change("BGPAdvertisement", "ad", communities=["64512:2"], localPref=70)
    await net.has(Routes(IN_FIRST, communities="64512:2", local_pref=70))
    await net.change("BGPAdvertisement", "ad", **AGGREGATED)
    await net.has(Routes("", prefixes=AGGREGATES, communities="64512:2", local_pref=70))
    await until(lambda: net.reaches("client", ips_of(IN_FIRST)), "traffic by the aggregates")


@titles(f"{CHANGES} > should work after subsequent configuration updates")
async def test_pools_that_are_added_one_by_one_are_all_served(net: Network) -> None:
    await net.start(ad={"ipAddressPoolSelectors": [{"matchLabels": {"pool": "added"}}]})
    added: list[str] = []
    for host in (1, 2, 3):
        pair = f"192.0.2.{host}", f"2001:db8:192::{host}"
        await net.user.pool(f"added-{host}", *map(host_route, pair), labels={"pool": "added"})
        pool = {"metallb.io/address-pool": f"added-{host}"}
        await net.user.service(
            f"added-{host}",
            namespace=NAMESPACE,
            annotations=pool,
            selector={"app": BACKENDS},
            ipFamilyPolicy="RequireDualStack",
        )
        added += pair
        await net.has(Routes("", prefixes=tuple(map(host_route, added))))
        await until(lambda: net.reaches("client", added), f"traffic to {added}")  # noqa: B023
    for host in (1, 2, 3):
        await net.user.kube.delete(resources.SERVICES, f"added-{host}", namespace=NAMESPACE)
        await net.user.drop_pool(f"added-{host}")


@titles(f"{SERVICE} > Service selector updates propagate to BGP routes by updating BGPAdvertisement ServiceSelectors")
@titles(f"{SERVICE} > Service selector updates propagate to BGP routes by updating Service labels")
async def test_routes_follow_service_selectors_and_labels(net: Network) -> None:
    await net.start(ad=apps("web"))
    await net.has(Routes("web other"))
    await net.change("BGPAdvertisement", "ad", **apps("api"))
    await net.has(Routes("api"))
    for label, selected in (("api", "api db"), ("db", "api")):
        await net.patch_services("db", {"metadata": {"labels": {"app": label}}})
        await net.has(Routes(selected))


@titles(f"{NODE} > One service, one advertisement with node selector, labeling node")
@titles(
    f"{NODE} > Two advertisements - updating one nodeSelector to non-matching withdraws its service without affecting the other"
)
async def test_routes_follow_node_selectors_and_labels(net: Network) -> None:
    await net.start(one={**FIRST, "nodeSelectors": [{"matchLabels": {"rack": "1"}}]}, other=SECOND)
    await net.has(Routes("other"))
    try:
        await net.user.kube.patch(resources.NODES, "n2", {"metadata": {"labels": {"rack": "1"}}})
        await net.has(Routes(IN_FIRST, "n2"), Routes("other"))
        await net.change("BGPAdvertisement", "one", nodeSelectors=on(""))
        await net.has(Routes("other"))
    finally:
        await net.user.kube.patch(resources.NODES, "n2", {"metadata": {"labels": {"rack": None}}})


@pytest.mark.parity(
    "BGP > Service with ETP=cluster > IPV4 - should not be announced from a node with a NetworkUnavailable condition"
)
async def test_a_node_with_network_unavailable_withdraws_its_routes(net: Network) -> None:
    await net.start(ad={})
    await net.has(Routes())
    try:
        await net.user.network_unavailable("n2", "True")
        await net.has(Routes(nodes="n1 n3"))
    finally:
        await net.user.network_unavailable("n2", "False")
    await net.has(Routes())


@titles("BGP > A service of protocol load balancer should work with ETP=local", ALL)
async def test_only_nodes_with_endpoints_advertise_a_local_service(net: Network) -> None:
    async def label(value: str | None) -> None:
        for pod in net.lab.status()["pods"]:
            if pod["namespace"] == NAMESPACE and pod["name"].startswith(BACKENDS) and pod["node"] != "n1":
                await net.user.kube.patch(
                    resources.PODS, pod["name"], {"metadata": {"labels": {"local": value}}}, namespace=NAMESPACE
                )

    await label("yes")
    await net.start(ad=apps("local"))
    await net.serve("local", 32, labels={"app": "local"}, selector={"local": "yes"}, externalTrafficPolicy="Local")
    addresses = (*ips(32), *ips(33))
    await net.has(Routes("", "n2 n3", prefixes=tuple(map(host_route, addresses))))
    await until(lambda: net.reaches("client", addresses), "traffic")
    await net.delete_services("local")
    await label(None)


@titles("BGP > A load balancer service should work with overlapping IPs")
async def test_services_that_share_an_ip_have_one_route_until_the_last_is_deleted(net: Network) -> None:
    await net.start(ad=apps("shared"))
    addresses, ports = (*ips(40), *ips(41)), [80, 81]
    for port in ports:
        sharing = {"metallb.io/allow-shared-ip": "key"}
        await net.serve(
            f"port-{port}", 40, labels={"app": "shared"}, annotations=sharing, ports=[{"port": port, "targetPort": 80}]
        )
    while ports:
        await net.has(Routes("", prefixes=tuple(map(host_route, addresses))))
        await until(lambda: all(net.reaches("client", addresses, port) for port in ports), f"traffic to {ports}")
        await net.delete_services(f"port-{ports.pop()}")
    await net.has()


@titles("BGP > MetalLB FRR rejects > any routes advertised by any neighbor")
async def test_nodes_ignore_the_routes_of_a_router(net: Network) -> None:
    await net.start(ad={})
    await net.has(Routes())
    node = net.lab.topology.node("n1")
    for (family, prefix), ip in zip(FOREIGN.items(), (node.ip, node.ip6), strict=True):
        sent = partial(net.frr, f"bgp {family} unicast neighbors {ip} advertised-routes")
        await until(lambda: prefix in sent().get("advertisedRoutes", ()), f"r1 advertises {prefix}")  # noqa: B023
        assert not net.run("n1", f"ip -{ip.version} route show table all {prefix}")


@titles("BGP metrics > metrics > should collect BGP metrics in FRR mode > {} - Checking service")
async def test_a_speaker_exports_its_sessions_and_announcements(net: Network) -> None:
    await net.start(ad=apps("api"))
    await net.has(Routes("api"))
    r1 = net.lab.topology.machine("r1")
    counters = (
        "opens_sent",
        "opens_received",
        "keepalives_sent",
        "keepalives_received",
        "updates_total",
        "updates_total_received",
    )

    def exported(value: Callable[..., float]) -> bool:
        sessions = [partial(value, peer=peer) for peer in (f"{r1.ip}:179", f"[{r1.ip6}]:179")]
        return all(
            (one("metallb_bgp_session_up"), one("metallb_bgp_announced_prefixes_total")) == (1, 2)
            and all(one(f"metallb_bgp_{name}") >= 1 for name in (*counters, "total_sent", "total_received"))
            and all(one(f"metallb_bgp_{name}") >= 0 for name in ("notifications_sent", "route_refresh_sent"))
            for one in sessions
        ) and all(value("metallb_speaker_announced", ip=ip, protocol="bgp") == 1 for ip in ips_of("api"))

    await net.metrics("n1", exported, "the sessions with r1 and the IPs of api")


@pytest.mark.parity("BGP metrics > FRR metrics related to config should be exposed")
async def test_a_speaker_exports_whether_its_configuration_is_stale(net: Network) -> None:
    def stale(expected: int) -> Callable[[Callable[..., float]], bool]:
        return lambda value: [value(f"metallb_k8s_client_config_{one}_bool") for one in ("loaded", "stale")] == [1, expected]

    await net.start()
    await net.metrics("n1", stale(0), "a valid configuration")
    await net.user.write("BGPPeer", "early", myASN=64512, peerASN=64513, peerAddress="192.0.2.77", bfdProfile="late")
    await net.metrics("n1", stale(1), "a stale configuration")
    await net.user.kube.delete(resources.resource_of("BGPPeer"), "early", namespace=SYSTEM)
    await net.metrics("n1", stale(0), "a valid configuration")


@pytest.mark.parity("BGP > validate FRR running configuration > IPV4 BGP Timer Update")
async def test_a_router_sees_an_updated_hold_time(net: Network) -> None:
    def timers() -> list[tuple[int, int]]:
        return sorted((one["bgpTimerHoldTimeMsecs"], one["bgpTimerKeepAliveIntervalMsecs"]) for one in net.frr_neighbors())

    await net.start(ad={})
    await until(lambda: timers() == [(90_000, 30_000)] * 6, "the default timers")
    await net.change("BGPPeer", "r1-4", holdTime="30s", keepaliveTime="10s")
    await until(lambda: timers() == [(30_000, 10_000)] * 3 + [(90_000, 30_000)] * 3, "the new timers")
    await net.has(Routes())


@titles(f"{CHANGES} > configure peers one by one and validate FRR paired with nodes")
@titles("BGP > configure peers with routerid and validate external containers are paired with nodes")
@titles("BGP > FRR establishes connections with dynamic ASN")
async def test_peers_with_a_router_id_and_a_dynamic_asn_are_added_one_by_one(net: Network) -> None:
    await net.start({}, ad={})
    expected: set[tuple[str, str]] = set()
    for router, mode in (("r1", "internal"), ("r2", "external")):
        for version in (4, 6):
            await net.add("BGPPeer", net.peers(router, [version], dynamicASN=mode, routerID="192.0.2.99"))
            expected |= {(router, f"{node}-{version}") for node in NODES}
            await until(lambda: net.sessions() == expected, f"the sessions {expected}")  # noqa: B023
    await net.has(Routes())
    assert [one["remoteRouterId"] for one in net.frr_neighbors()] == ["192.0.2.99"] * 6


@titles("BGP > FRR configure peers with localASN and validate session uses the local-as override > FRR-MODE {}")
@pytest.mark.parity(
    f"{NODE} > FRR - Different ASN per node > IPV4 - should establish sessions when each node has a different MyASN"
)
async def test_a_router_sees_each_nodes_own_asn_or_its_local_asn(net: Network) -> None:
    asns = {"n1": {"myASN": 64601}, "n2": {"myASN": 64602}, "n3": {"myASN": 64603}}
    peers: dict[str, Spec] = {}
    for node, spec in asns.items():
        override = {"localASN": 64999} if node == "n3" else {}
        peers |= net.peers("r2", suffix=f"-{node}", nodeSelectors=on(node), **spec, **override)
    await net.start(peers, ad={})
    await net.has(Routes(routers="r2"))
    seen = {(one.neighbor[:2], one.as_path) for paths in net.routers["r2"].routes().values() for one in paths}
    assert seen == {("n1", (64601,)), ("n2", (64602,)), ("n3", (64999,))}


LIMITED = f"{NODE} > Peer selector > IPV4 Should work with a limited set of nodes"


@titles(
    LIMITED,
    [
        "First to one, second to two",
        "First to one, second to one, third to three",
        "First to one, second to one, third to same as first",
    ],
)
async def test_a_peer_has_sessions_with_its_selected_nodes_only(net: Network) -> None:
    names = ("r1-4", "r2-4", "r1-6")
    await net.start({name: {**net.peers()[name], "nodeSelectors": on("")} for name in names}, ad={})
    for selected in (("n1", "n2 n3", ""), ("n1", "n2", "n1 n2 n3"), ("n1", "n2", "n1")):
        for name, nodes in zip(names, selected, strict=True):
            await net.change("BGPPeer", name, nodeSelectors=on(nodes))
        expected = {(name[:2], node + name[2:]) for name, nodes in zip(names, selected, strict=True) for node in nodes.split()}
        await until(lambda: net.sessions() == expected == {path[:2] for path in net.paths()}, f"only {expected}")  # noqa: B023


MULTIPROTOCOL = "BGP Multiprotocol > Multiprotocol"
EITHER = f"{MULTIPROTOCOL} > should advertise both ipv4 and ipv6 addresses with > DUALSTACK - via {{}}"
PROPAGATED = f"{MULTIPROTOCOL} > should propagate the localpreference and the communities to both ipv4 and ipv6 addresses"


@titles(EITHER, ["ipv4", "ipv6", "both, advertising ipv4 only", "both, advertising ipv6 only"])
@titles(PROPAGATED, ["with DUALSTACK via ipv4", "with DUALSTACK via ipv6"])
async def test_a_dual_stack_session_carries_both_families_with_their_attributes(net: Network) -> None:
    await net.start(net.peers(dualStackAddressFamily=True), ad={"communities": ["64512:1"], "localPref": 50})
    for versions in ((4, 6), (4,), (6,)):
        await net.change("BGPAdvertisement", "ad", peers=list(net.peers(versions=versions)))
        await net.has(Routes(communities="64512:1", local_pref=50, via=versions))


PROFILES: Mapping[str, tuple[Spec, tuple[int, int, int]]] = {
    "default": ({}, (300, 300, 3)),
    "full params": (
        {
            "receiveInterval": 310,
            "transmitInterval": 320,
            "detectMultiplier": 5,
            "echoMode": False,
            "passiveMode": True,
            "minimumTtl": 254,
        },
        (310, 320, 5),
    ),
}
BFD, BFD_METRICS = "BGP > BFD > should work with the given bfd profile", "BGP metrics > BFD metrics from FRR"


@titles(BFD, ["IPV4 - default", "IPV6 - default", *(f"{family} - full params" for family in ALL)])
@titles(BFD_METRICS, ["IPV4 - default", "IPV6 - default", "DUALSTACK - full params"])
async def test_routers_see_the_bfd_profile_and_the_metrics_see_a_failure(net: Network) -> None:
    def timers() -> list[tuple[int, ...]]:
        fields = ("remote-receive-interval", "remote-transmit-interval", "remote-detect-multiplier")
        return [tuple(one[name] for name in fields) for one in net.frr("bfd peers") if one["status"] == "up"]

    def all_up(expected: tuple[int, ...]) -> bool:
        return timers() == [expected] * 6 and all(net.routers["r2"].bfd_sessions().values())

    r1 = net.lab.topology.machine("r1")

    def bfd(up: int, **at_least: int) -> Callable[[Callable[..., float]], bool]:
        return lambda value: all(
            value("metallb_bfd_session_up", peer=peer) == up
            and all(value(f"metallb_bfd_{name}", peer=peer) >= least for name, least in at_least.items())
            for peer in (str(r1.ip), str(r1.ip6))
        )

    await net.user.write("BFDProfile", "profile")
    await net.start(net.peers(bfdProfile="profile"), ad={})
    for failures, (spec, expected) in enumerate(PROFILES.values(), 1):
        await net.user.kube.patch(resources.resource_of("BFDProfile"), "profile", {"spec": spec}, namespace=SYSTEM)
        await until(partial(all_up, expected), f"BFD with {expected}")
        await net.has(Routes())
        packets = {"control_packet_input": 1, "control_packet_output": 1, "echo_packet_input": 0, "echo_packet_output": 0}
        await net.metrics("n1", bfd(1, session_up_events=1, zebra_notifications=1, **packets), "BFD up")
        with net.dropping("n1", "udp dport 3784"):
            await net.metrics("n1", bfd(0, session_down_events=failures), "BFD down")


@titles("FRR Unnumbered BGP > Session is established and route is advertised > {} with BFD", ALL)
@titles("FRR Unnumbered BGP > Session is established and route is advertised > {} without BFD", ALL)
async def test_an_unnumbered_session_carries_both_families(net: Network) -> None:
    await net.user.write("BFDProfile", "unnumbered")
    peer = {"myASN": 64600, "dynamicASN": "external", "interface": "uplink"}
    with_bfd, without = {**peer, "nodeSelectors": on("n1"), "bfdProfile": "unnumbered"}, {**peer, "nodeSelectors": on("n2")}
    await net.start({"with-bfd": with_bfd, "without": without}, ad={})
    await net.has(Routes(nodes="n1 n2", routers="r1", via=(0,)))
    await until(lambda: [one["interface"] for one in net.frr("bfd peers") if one["status"] == "up"] == ["to-n1"], "BFD with n1")


RESTART = "BGP > GracefulRestart, when speakers restart"


@titles(f"{RESTART} > and when GR enabled > dataplane should keep working > FRR-MODE {{}}", ALL)
@titles(f"{RESTART} > when GR disabled > dataplane should have a downtime > FRR-MODE {{}}", ALL)
@titles("BGP > FRR configure peers with GracefulRestart and validate external containers are paired with nodes")
async def test_only_a_graceful_restart_peer_keeps_its_routes_while_all_speakers_restart(net: Network) -> None:
    async def run_speakers_on(label: str | None) -> None:
        patch = {"spec": {"template": {"spec": {"nodeSelector": {"speakers": label}}}}}
        await net.user.kube.patch(resources.DAEMON_SETS, "speaker", patch, namespace=SYSTEM)

    await net.start(net.peers("r1") | net.peers("r2", dynamicASN="external", enableGracefulRestart=True), ad={})
    await net.has(Routes())
    await until(lambda: [len(hops) for hops in net.routers["r2"].kernel().values()] == [3] * len(ips_of(EVERY_APP)), "ECMP")
    async with watching(net.lab.topology.netns("r2")) as kernel:
        try:
            await run_speakers_on("no-node")
            await until(lambda: not net.sessions() and not net.lab.pids("speaker-"), "no speaker")
            await net.has(Routes(routers="r2"))
            await until(lambda: not any(net.reaches("r1", [ip]) for ip in ips_of("web")), "no traffic through r1")
        finally:
            await run_speakers_on(None)
        await until(lambda: len(net.sessions()) == 12, "all sessions")
        await net.has(Routes())
        assert [one for one in kernel.changes if len(one.hops) < len(NODES)] == []


@titles("BGP > FRR does not establish connections with wrong dynamic ASN mode")
async def test_a_wrong_dynamic_asn_mode_gives_no_session(net: Network) -> None:
    await net.start(net.peers("r1", dynamicASN="external") | net.peers("r2", dynamicASN="internal"), ad={})

    async def rejected() -> bool:
        speakers = [one for one in await daemons.statuses(net.lab.paths) if one.get("component") == "speaker"]
        reasons = [peer.get("reason", "") for one in speakers for peer in one["bgp"]["peers"].values()]
        assert not net.paths()
        return len(reasons) == 12 and all("Bad Peer AS" in one for one in reasons) and not net.sessions()

    await until(rejected, "every session rejected for its ASN")
