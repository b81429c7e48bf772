"""The decisions of traffic steering that avoid endpoints."""

from __future__ import annotations

from ipaddress import ip_address
from typing import Any

import pytest
from msgspec.structs import replace

from metallb_py.kernel.netfilter.flows import Frontend
from metallb_py.kube.objects import SERVICE_NAME_LABEL
from speaker.decide.health import UNRELIABLE_LINK, Check, Fault, NodeHealth, PreemptDelay, PreemptState
from speaker.decide.peer_table import PeerTable
from speaker.inputs import cache_transform
from speaker.steering.avoidance import endpoint_slices
from speaker.steering.avoidance.avoider import Avoider
from speaker.steering.avoidance.flows.deletion_schedule import UDP_AFTER_S
from speaker.steering.avoidance.nodes.node_conditions import NOT_FORWARDING, SILENT, UNRELIABLE
from speaker.steering.avoidance.redirects import Redirects
from speaker.steering.avoidance.service_ips import service_redirects
from tests.support.builders_speaker import VIP, a_service, a_world
from tests.unit.speaker.peers import a_table

KEY = "shop/web"


def cached(nodes: str, labels: dict[str, str] | None = None, **spec: Any) -> tuple[dict, dict]:
    """Return a Service and its EndpointSlice.

    The Pod on node N is 198.18.0.N. "N!" is not ready; "N!~" terminates, but serves.
    """
    ports = [{"name": "web", "port": 80}, {"name": "dns", "protocol": "UDP", "port": 53}]
    service = {"metadata": {"name": "web", "namespace": "shop", "labels": labels}, "spec": {"ports": ports, **spec}}
    part = {
        "metadata": {"name": "web-1", "namespace": "shop", "labels": {SERVICE_NAME_LABEL: "web"}},
        "addressType": "IPv4",
        "ports": [{"name": "dns", "protocol": "UDP", "port": 5353}, {"name": "web", "protocol": "TCP", "port": 8080}],
        "endpoints": [
            {
                "nodeName": one[0],
                "addresses": [f"198.18.0.{one[0]}"],
                "conditions": {"ready": "!" not in one, "terminating": "~" in one},
            }
            for one in nodes.split()
        ],
    }
    slices = {KEY: cache_transform.ENDPOINT_SLICES_WITH_ADDRESSES.from_mapping(part)}
    return {KEY: cache_transform.SERVICES.from_mapping(service)}, slices


def redirects(nodes: str, **settings: Any) -> Redirects:
    """Node 1 is avoided."""
    services, slices = cached(nodes, **settings)
    of_service = service_redirects.redirects_of(services[KEY], (VIP, ip_address("2001:db8::1")), slices.values(), {"1"})
    return service_redirects.combine({KEY: of_service} if of_service else {})


@pytest.mark.parametrize("nodes", ["1 2 3!", "1! 2", "1 2 3!~", "1 2!~ 3!"])
def test_each_port_goes_to_the_ready_or_else_terminating_endpoints_of_its_family_on_other_nodes(nodes: str) -> None:
    found, live, dns = redirects(nodes), ip_address("198.18.0.2"), Frontend(VIP, "udp", 53)
    assert found.backends == {Frontend(VIP, "tcp", 80): ((live, 8080),), dns: ((live, 5353),)}
    assert found.flows == {(one, ip_address("198.18.0.1")): "1" for one in found.backends}
    assert found.steered == {KEY}


def test_a_target_port_that_nft_would_reject_is_left_out() -> None:
    services, slices = cached("1 2")
    dns, web = slices[KEY].ports
    handmade = replace(slices[KEY], ports=(dns, replace(web, port=70_000)))
    of_service = service_redirects.redirects_of(services[KEY], (VIP,), [handmade], {"1"})
    assert list(of_service.redirects.backends) == [Frontend(VIP, "udp", 53)]


def test_an_unaffected_service_is_not_touched() -> None:
    assert redirects("2 3") == Redirects()


def test_of_a_local_service_only_the_nodes_own_connections_are_steered() -> None:
    found = redirects("1 2", externalTrafficPolicy="Local")
    assert (found.own_only, found.steered) == (found.backends.keys(), set())
    assert found.backends


@pytest.mark.parametrize(
    ("nodes", "settings", "reason"),
    [
        ("1 2!", {}, "would remain"),
        ("1 2", {"loadBalancerSourceRanges": ["192.0.2.0/24"]}, "loadBalancerSourceRanges"),
        ("1 2", {"sessionAffinity": "ClientIP"}, "sessionAffinity"),
        ("1 2", {"labels": {endpoint_slices.OTHER_PROXY_LABEL: "x"}}, "another proxy"),
    ],
)
def test_a_service_is_left_alone_rather_than_weakened(nodes: str, settings: dict[str, Any], reason: str) -> None:
    found = redirects(nodes, **settings)
    assert not found.backends
    assert reason in found.skipped[KEY]


class Caches:
    """Holds the Service KEY."""

    def __init__(self, nodes: str) -> None:
        self.services, self.slices = cached(nodes)

    def cached_service(self, key):
        return self.services.get(key)

    def slices_of(self, key):
        return [self.slices[key]]

    def services_with_slices(self):
        return self.slices.keys()


def steps(
    times: list[float], hosts: PeerTable, health: dict[str, NodeHealth] | None = None, *, cut_off: bool = False
) -> tuple[Avoider, list[set[str]]]:
    """Node 5 decides. Return the protocols whose flows are deleted at each time."""
    world, avoider = a_world("1 2 3 4 5", replace(a_service(), key=KEY), me="5"), Avoider(Caches("1 2 3 4"))
    world = replace(world, cluster=replace(world.cluster, health=health or {}))
    return avoider, [{frontend.protocol for frontend, _ in avoider.step(world, hosts, now, cut_off=cut_off)} for now in times]


def test_flows_to_a_dead_node_are_deleted_but_not_in_a_pause_or_while_this_node_is_cut_off() -> None:
    hosts, times = a_table(members={"2", "3", "4"}, silent={"1"}), [0, 1.7, 1.9, UDP_AFTER_S[SILENT], 9]
    avoider, deleted = steps(times, hosts)
    assert (avoider.avoided, avoider.in_use, deleted) == (
        {"1": SILENT},
        {"1"},
        [set(), set(), {"tcp"}, {"tcp", "udp"}, {"tcp", "udp"}],
    )
    assert steps(times, a_table(members="1234", silent="1"))[1][-1] == {"udp"}
    assert not any(steps(times, hosts, cut_off=True)[1])


def test_a_node_that_does_not_forward_is_avoided_but_not_most_nodes() -> None:
    broken, everyone = NodeHealth((Fault(Check.NOT_FORWARDING),)), a_table(members={"1", "2", "3", "4"})
    assert steps([0], everyone, {"1": broken})[0].avoided == {"1": NOT_FORWARDING}
    assert not steps([0], everyone, dict.fromkeys("123", broken))[0].avoided
    assert not steps([0], everyone, dict.fromkeys("15", broken))[0].avoided


UNRELIABLE_NODE = NodeHealth((UNRELIABLE_LINK,))


def chosen_nodes(avoider: Avoider) -> set[str]:
    return {str(ip)[-1] for backends in avoider.redirects.backends.values() for ip, _ in backends}


@pytest.mark.parametrize(
    ("unreliable", "silent", "chosen"),
    [("1", "", "234"), ("123", "", "4"), ("1234", "", ""), ("15", "", ""), ("1", "2", "34"), ("123", "4", "123")],
    ids=["one", "most", "all with a Pod", "this one too", "beside a dead one", "the only ones alive"],
)
def test_unreliable_nodes_get_no_new_connections_while_another_can_serve(unreliable, silent, chosen) -> None:
    hosts = a_table(members=set("1234") - set(silent), silent=silent)
    avoider, _ = steps([0], hosts, dict.fromkeys(unreliable, UNRELIABLE_NODE))
    assert chosen_nodes(avoider) == set(chosen)


@pytest.mark.parametrize(
    ("booted", "silent", "chosen"),
    [("1", "", "234"), ("321", "", "34"), ("21", "34", "2")],
    ids=["one", "most", "the only ones alive"],
)
def test_the_latest_booted_nodes_are_avoided_while_a_third_of_the_pods_remains(booted, silent, chosen) -> None:
    delays = {node: PreemptDelay(PreemptState.AFTER_BOOT, place=place) for place, node in enumerate(booted)}
    health = {node: NodeHealth(preempt_delay=delay) for node, delay in delays.items()}
    avoider, _ = steps([0], a_table(members=set("1234") - set(silent), silent=silent), health)
    assert chosen_nodes(avoider) == set(chosen)


BOOTED_NODE = NodeHealth(preempt_delay=PreemptDelay(PreemptState.AFTER_BOOT))


def avoider_for(caches: Caches, health: dict[str, NodeHealth], silent: str = "", **options: bool) -> Avoider:
    """Return the Avoider of node 5 after one step."""
    world = a_world("1 2 3 4 5", replace(a_service(), key=KEY), me="5")
    world = replace(world, cluster=replace(world.cluster, health=health))
    avoider = Avoider(caches)
    avoider.step(world, a_table(members=set("1234") - set(silent), silent=silent), 0, **options)
    return avoider


@pytest.mark.parametrize(
    ("health", "pods", "chosen"),
    [
        (BOOTED_NODE, "1 1 1 1 2 3", "23"),
        (BOOTED_NODE, "1 1 1 1 2 3!", ""),
        (BOOTED_NODE, "1 1 1 1 2 3!~", ""),
        (BOOTED_NODE, "1 2!~", ""),
        (BOOTED_NODE, "1 1! 1! 1! 2", "2"),
        (UNRELIABLE_NODE, "1 2", "2"),
        (UNRELIABLE_NODE, "1 2!~", ""),
    ],
)
def test_only_ready_pods_count_when_a_working_node_is_avoided(health, pods, chosen) -> None:
    assert chosen_nodes(avoider_for(Caches(pods), {"1": health})) == set(chosen)


def test_the_pods_of_a_dead_node_are_no_spare_for_a_booted_one() -> None:
    assert chosen_nodes(avoider_for(Caches("1 1 1 1 2 3"), {"1": BOOTED_NODE}, silent="3")) == {"1", "2"}


@pytest.mark.parametrize(("silent", "chosen"), [("", "23"), ("3", "2")])
def test_topology_hints_send_no_connection_to_a_booted_or_dead_node(silent, chosen) -> None:
    caches = Caches("1 2 3")
    hinted = [replace(endpoint, hints={"forZones": [{"name": "a"}]}) for endpoint in caches.slices[KEY].endpoints]
    caches.slices[KEY] = replace(caches.slices[KEY], endpoints=tuple(hinted))
    assert chosen_nodes(avoider_for(caches, {"1": BOOTED_NODE}, silent)) == set(chosen)


@pytest.mark.parametrize(("silent", "chosen"), [("", ""), ("3", "2")])
def test_with_a_stale_watch_a_booted_node_is_avoided_only_beside_a_dead_one(silent, chosen) -> None:
    assert chosen_nodes(avoider_for(Caches("1 2 3"), {"1": BOOTED_NODE}, silent, watch_is_stale=True)) == set(chosen)


@pytest.mark.parametrize(("silent", "count"), [("", 2), ("4", 2), ("3", 0)])
def test_a_redirect_is_precautionary_unless_its_service_has_a_pod_on_a_dead_node(silent, count) -> None:
    avoider = avoider_for(Caches("1 2 3"), {"1": BOOTED_NODE}, silent)
    assert len(avoider.redirects.backends) == 2
    assert len(avoider.redirects.precautionary) == count


def test_an_unreliable_node_keeps_its_flows_and_may_still_pause() -> None:
    avoider, deleted = steps([0, 60], a_table(members="1234"), {"1": UNRELIABLE_NODE})
    assert (avoider.avoided, deleted) == ({"1": UNRELIABLE}, [set(), set()])
    world = a_world("1 2 3 4 5", replace(a_service(), key=KEY), me="5")
    assert not avoider.step(world, a_table(members="234", silent="1"), 61)


def test_unreliable_nodes_stay_avoided_through_an_outage_even_if_they_are_most() -> None:
    avoider, _ = steps([0], a_table(members="1234"), dict.fromkeys("123", UNRELIABLE_NODE))
    world = a_world("1 2 3 4 5", replace(a_service(), key=KEY), me="5")
    avoider.step(world, a_table(members="4", silent="123"), 1)
    assert chosen_nodes(avoider) == {"4"}
    avoider.step(world, a_table(members="1234"), 2)
    assert avoider.redirects == Redirects()


def test_an_endpoint_that_is_gone_is_avoided_and_its_flows_are_deleted_until_its_redirect_expires() -> None:
    caches = Caches("")
    world, avoider = a_world("1 2 3", replace(a_service(), key=KEY), me="3"), Avoider(caches)
    dead = a_table(members={"2"}, silent={"1"})

    def step(nodes: str, hosts: PeerTable, now: int) -> set[str]:
        caches.services, caches.slices = cached(nodes)
        avoider.changed([KEY])
        return {str(ip) for _, ip in avoider.step(world, hosts, now)}

    assert [step("1 2", dead, 0), step("2", dead, 1), step("3", dead, 2)] == [set(), set(), {"198.18.0.1"}]
    assert avoider.redirects.backends[Frontend(VIP, "tcp", 80)] == ((ip_address("198.18.0.3"), 8080),)
    for now in (3, 65, 65):
        step("3", a_table(members={"1", "2"}), now)
    assert avoider.redirects == Redirects()


def test_rules_outlast_a_failed_update_only_while_all_their_endpoints_are_wanted() -> None:
    assert [redirects("1 2").still_valid(redirects(now)) for now in ("1 2 3", "1 3", "2")] == [True, False, False]


def sized(name: str, ports: int, endpoint_count: int) -> service_redirects.ServiceRedirects:
    """Return the redirects of a Service whose first endpoint is on the avoided node."""
    listed = [{"name": f"p{port}", "protocol": "TCP", "port": port} for port in range(1, ports + 1)]
    service = cache_transform.SERVICES.from_mapping(
        {"metadata": {"name": name, "namespace": "shop"}, "spec": {"ports": listed}}
    )
    pods = [
        {"nodeName": "2" if pod else "1", "addresses": [str(ip_address("198.18.0.1") + pod)]} for pod in range(endpoint_count)
    ]
    part = {"metadata": {"name": name}, "addressType": "IPv4", "ports": listed, "endpoints": pods}
    return service_redirects.redirects_of(
        service, [VIP], [cache_transform.ENDPOINT_SLICES_WITH_ADDRESSES.from_mapping(part)], {"1"}
    )


@pytest.mark.parametrize(
    ("ports", "endpoint_count", "steered"), [(1, 2000, True), (1, 2001, False), (100, 100, True), (100, 101, False)]
)
def test_a_service_is_steered_up_to_its_limits(ports: int, endpoint_count: int, *, steered: bool) -> None:
    found = sized("web", ports, endpoint_count).redirects
    assert len(found.backends) == (ports if steered else 0)
    assert found.over_limit.keys() == found.skipped.keys() == (set() if steered else {KEY})


def test_without_room_for_all_the_largest_services_are_left_to_kube_proxy() -> None:
    by_service = {f"shop/large-{number}": sized(f"large-{number}", 100, 100) for number in range(5)}
    assert not service_redirects.combine(by_service).skipped
    combined = service_redirects.combine(by_service | {KEY: sized("web", 1, 2)})
    assert combined.over_limit.keys() == combined.skipped.keys() == {"shop/large-4"}
    assert combined.steered == {KEY, *by_service} - {"shop/large-4"}


def test_the_redirects_of_many_services_take_several_steps_and_appear_together() -> None:
    caches = Caches("1 2")
    keys = [f"shop/web-{number}" for number in range(800)]
    for key in keys:
        view = caches.services[KEY]
        caches.services[key] = replace(view, metadata=replace(view.metadata, name=key.partition("/")[2]))
        caches.slices[key] = caches.slices[KEY]
    world = a_world("1 2 3", *(replace(a_service(), key=key) for key in keys), me="3")
    avoider, dead = Avoider(caches), a_table(members={"2"}, silent={"1"})
    avoider.step(world, dead, 0)
    assert (avoider.is_busy, avoider.redirects) == (True, Redirects())
    avoider.step(world, dead, 0)
    avoider.step(world, dead, 0)
    assert (avoider.is_busy, avoider.redirects.steered) == (False, set(keys))
