"""Direct server return with BGP: which nodes hold a share, and when it stays off."""

from dataclasses import replace as replace_dataclass
from ipaddress import ip_address, ip_interface, ip_network

import pytest
from msgspec.structs import replace
from prometheus_client import Gauge

from config.model import BgpAdvertisement, Config, Peer
from speaker.decide.backlog import SERVICES_PER_BATCH
from speaker.decide.health import BgpRestart, Check, Fault, NodeHealth, Restart, Rules, Steers, peer_id
from speaker.decide.plan import Plan, decide
from speaker.decide.steering_facts import SteeringFacts, subnet_id
from speaker.decide.world import Node, TrafficPolicy
from speaker.health.reports.report import HealthReport, cluster_health
from speaker.steering.forwarding.bgp import segment
from speaker.steering.forwarding.bgp.shares import routed_pool
from speaker.steering.forwarding.direct_return import BULK_FACTOR, DirectReturn
from speaker.steering.forwarding.tunnel.layout import layout_of, unplugged_subnets
from tests.support.builders_speaker import a_link, a_pool, a_service, a_world, an_advertisement, labelled

RACK = ip_network("10.0.1.0/24")
PASSED = SteeringFacts(has_tunnel=True)
UNPLUGGED = replace(PASSED, unplugged=(subnet_id(RACK),))
HEALTHY = NodeHealth(
    addresses=(ip_interface("10.0.1.5/24"),), bgp=True, rules=Rules.FULL, steers=Steers.READY, steering_facts=PASSED
)
OTHER_RACK = replace(HEALTHY, addresses=(ip_interface("10.0.2.5/24"),))
NO_SESSION = replace(HEALTHY, bgp=False, peers_down=(peer_id("tor"),))
PEER = Peer("tor", 64512, 64513, address=ip_address("10.0.1.1"))
ADVERTISEMENT = BgpAdvertisement("all", frozenset({"default"}))
CONFIG = Config({"default": a_pool()}, peers=(PEER,), bgp_advertisements=(ADVERTISEMENT,))
UPLINK = a_link(subnets=(RACK,))
CLUSTER = replace(a_service(), direct_return="true", weights={"a": 1})
LOCAL = replace(a_service(policy=TrafficPolicy.LOCAL, ready_on="a b"), direct_return="true", weights={"a": 1, "b": 2})
(IP,) = CLUSTER.addresses


def world(*services, config=CONFIG, links=(UPLINK,), me="a", **health):
    nodes = {name: Node(name, {"name": name}) for name in "abc"}
    made = a_world("a b c", *(services or (CLUSTER,)), me=me, config=config, links=links, node=nodes)
    return replace(made, cluster=replace(made.cluster, health=dict.fromkeys("abc", HEALTHY) | health))


def synced(snapshot, warn=lambda *_: None):
    plan = Plan()
    for service in snapshot.services.values():
        plan.adopt(decide(service, snapshot))
    direct = DirectReturn(plan, lambda _: True, warn, Gauge("share", "", ("service", "ip", "node"), registry=None))
    direct.sync(snapshot)
    return direct


def preferring_c(**attributes):
    preferred = replace(ADVERTISEMENT, name="c", node_selectors=(labelled(name="c"),), **attributes)
    others = replace(ADVERTISEMENT, node_selectors=(labelled(name="a"), labelled(name="b")))
    return replace(CONFIG, bgp_advertisements=(preferred, others))


@pytest.mark.parametrize("me", "abc")
def test_weights_are_equal_with_cluster_and_follow_the_pods_with_local(me):
    assert synced(world(CLUSTER, me=me)).shares[IP].weights == {"a": 1, "b": 1, "c": 1}
    assert synced(world(LOCAL, me=me)).shares[IP].weights == {"a": 1, "b": 2}


@pytest.mark.parametrize(
    ("health", "reason"),
    [
        (NO_SESSION, "no BGP session"),
        (replace(NO_SESSION, restart=Restart(bgp=BgpRestart.OPENING)), "no BGP session"),
        (replace(HEALTHY, faults=(Fault(Check.NODE_DRAINING),)), "unhealthy"),
        (replace(HEALTHY, steers=Steers.NO), "does not steer"),
        (replace(HEALTHY, steers=Steers.LOADING), "starting"),
        (replace(HEALTHY, steering_facts=replace(PASSED, unrouted=(4,))), "no default route"),
        (replace(HEALTHY, steering_facts=UNPLUGGED), "no carrier"),
    ],
)
def test_unfit_node_loses_only_its_own_share(health, reason):
    before = synced(world()).shares[IP].assignment
    shares = synced(world(c=health)).shares[IP]
    assert reason in shares.left_out["c"]
    assert set(shares.assignment) == {"a", "b"}
    assert all(not before[node] - shares.assignment[node] for node in "ab")


def test_router_restart_moves_no_share():
    assert synced(world(a=NO_SESSION, b=NO_SESSION, c=NO_SESSION)).shares == synced(world()).shares


@pytest.mark.parametrize(("last", "keeps"), [(HealthReport(bgp_restarting=True), True), (HealthReport(), False)])
def test_stopping_speaker_keeps_its_share_if_it_had_sessions(last, keeps):
    health = cluster_health("c", {"c": last})
    restarting = replace(NO_SESSION, restart=health["c"].restart)
    assert ("c" in synced(world(c=restarting)).shares[IP].weights) == keeps


def test_healthy_node_without_a_share_does_not_forward_to_broken_ones():
    broken = replace(HEALTHY, faults=(Fault(Check.NOT_FORWARDING),))
    starting = replace(HEALTHY, steers=Steers.LOADING)
    assert synced(world(a=starting, b=broken, c=broken)).shares[IP].weights == {"a": 1}


def test_terminating_pods_hold_a_share_only_if_there_are_no_others():
    one_left = replace(LOCAL, terminating_nodes=frozenset("a"), weights={"b": 2})
    none_left = replace(LOCAL, terminating_nodes=frozenset("ab"), weights={})
    assert set(synced(world(one_left)).shares[IP].weights) == {"b"}
    assert set(synced(world(none_left)).shares[IP].weights) == {"a", "b"}


def test_shared_ip_goes_to_nodes_that_serve_all_services_and_honors_affinity():
    other = a_service("dns", policy=TrafficPolicy.LOCAL, ready_on="b c")
    other = replace(other, direct_return="true", weights={"b": 1, "c": 1}, affinity=True)
    shares = synced(world(LOCAL, other)).shares[IP]
    assert (shares.weights, shares.by_client) == ({"b": 1}, True)


def test_other_rack_has_no_share_and_may_have_another_policy():
    assert set(synced(world(config=preferring_c(local_pref=200), c=OTHER_RACK)).shares[IP].weights) == {"a", "b"}


def test_common_aggregate_and_attributes_are_no_obstacle():
    advertisement = replace(ADVERTISEMENT, aggregation_length=24, local_pref=200, weighted=True)
    assert synced(world(config=replace(CONFIG, bgp_advertisements=(advertisement,)))).shares == synced(world()).shares


@pytest.mark.parametrize(
    ("snapshot", "reason"),
    [
        (world(replace(CLUSTER, direct_return="yes")), 'set it to "true"'),
        (world(CLUSTER, a_service("dns")), "default/dns shares the IP"),
        (a_world("a b c", CLUSTER, config=CONFIG, members=None), "needs memberlist"),
        (world(a=replace(HEALTHY, steers=Steers.NO)), "traffic steering is off"),
        (world(links=(a_link(),)), "IPv4 subnet"),
        (world(config=preferring_c(local_pref=200)), "a and c differ"),
        (world(config=preferring_c(as_path_prepend=2)), "a and c differ"),
        (world(config=preferring_c(aggregation_length=24)), "a and c differ"),
    ],
)
def test_obstacle_turns_it_off_with_one_event(snapshot, reason):
    events = []
    direct = synced(snapshot, lambda *event: events.append(event))
    direct.sync(replace(snapshot))
    assert not direct.shares
    assert reason in direct.status().obstacles["default/web"]
    assert [reason in text for _, _, text in events] == [True]


def implied(service):
    return replace(service, route_failover=True, shares_implied=True)


@pytest.mark.parametrize(
    ("service", "selectors"),
    [
        pytest.param(implied(CLUSTER), (), id="route failover, Cluster"),
        pytest.param(implied(LOCAL), (), id="route failover, Local"),
        pytest.param(CLUSTER, (), id="layer 2 has no shares for Cluster"),
        pytest.param(LOCAL, (labelled(mode="layer2"),), id="layer 2 is for other Services"),
    ],
)
def test_routed_ip_keeps_its_shares_if_an_l2_advertisement_selects_its_pool(service, selectors):
    snapshot = world(service, config=replace(CONFIG, l2_advertisements=(an_advertisement(services=selectors),)))
    assert synced(snapshot).shares[IP] == synced(world(service)).shares[IP]
    assert routed_pool(service, snapshot.cluster) == "default"


def test_announced_ip_that_no_node_advertises_goes_to_the_nodes_that_serve_all_its_services():
    on_c = replace(ADVERTISEMENT, node_selectors=(labelled(name="c"),))
    config = replace(CONFIG, bgp_advertisements=(on_c,), l2_advertisements=(an_advertisement(),))
    web = implied(LOCAL)
    dns = replace(web, key="default/dns", ready_nodes={"b": 1}, weights={"b": 1})
    assert synced(world(web, config=config, me="c")).shares[IP].weights == {"a": 1, "b": 2}
    assert synced(world(web, dns, config=config, me="c")).shares[IP].weights == {"b": 1}


def test_annotated_local_service_without_route_failover_keeps_the_shares_of_layer_2():
    snapshot = world(LOCAL, config=replace(CONFIG, l2_advertisements=(an_advertisement(),)))
    assert synced(snapshot).shares[IP].weights == LOCAL.weights
    assert not routed_pool(LOCAL, snapshot.cluster)


@pytest.mark.parametrize(("router", "is_routed"), [("10.0.1.1", False), ("192.0.2.254", True)])
def test_announced_ip_in_a_subnet_of_some_nodes_is_routed_only_if_a_router_is_there(router, is_routed):
    peer = replace_dataclass(PEER, address=ip_address(router))
    config = replace(CONFIG, peers=(peer,), l2_advertisements=(an_advertisement(),))
    on_both = replace(HEALTHY, addresses=(*HEALTHY.addresses, ip_interface("192.0.2.200/24")))
    snapshot = world(config=config, me="c", a=on_both, b=on_both)
    assert bool(routed_pool(implied(CLUSTER), snapshot.cluster)) == is_routed


def test_annotated_local_service_keeps_the_shares_of_layer_2_if_route_failover_has_no_router():
    config = replace(CONFIG, peers=(), l2_advertisements=(an_advertisement(),))
    service = replace(LOCAL, route_failover=True)
    snapshot = world(service, config=config)
    assert synced(snapshot).shares[IP] == synced(world(LOCAL, config=config)).shares[IP]


def test_routed_ip_is_forwarded_on_the_link_where_arp_reaches_it_too():
    service_lan = a_link("eth1", 3, subnets=(ip_network("192.0.2.0/24"),))
    config = replace(CONFIG, l2_advertisements=(an_advertisement(),))

    def entries(config):
        snapshot = world(config=config, links=(UPLINK, service_lan))
        nodes = {"a": Node("a", internal_ip=ip_address("10.0.1.5"))}
        return layout_of(replace(snapshot, cluster=replace(snapshot.cluster, nodes=nodes))).entries

    assert entries(config) == (UPLINK, service_lan)
    assert entries(CONFIG) == (UPLINK,)


def test_implied_shares_have_no_series_and_no_event_but_are_in_the_status():
    snapshot = world(implied(CLUSTER), c=replace(HEALTHY, steering_facts=replace(PASSED, unrouted=(4,))))
    events = []
    gauge = Gauge("share", "", ("service", "ip", "node"), registry=None)
    direct = DirectReturn(Plan(), lambda _: True, lambda *event: events.append(event), gauge)
    direct.sync(snapshot)
    assert (events, gauge.collect()[0].samples) == ([], [])
    assert direct.status().shares[str(IP)].keys() == {"a", "b"}
    assert direct.status().no_return_route == [("c", 4)]


@pytest.mark.parametrize(
    "difference",
    [
        {},
        {"weights": {"a": 1, "b": 1}},
        {"ready_nodes": {"a": 1}},
        {"ready": False},
        {"policy": TrafficPolicy.CLUSTER},
        {"terminating_nodes": frozenset("a")},
        {"incomplete_nodes": frozenset("a")},
        {"affinity": True},
        {"route_failover": True},
        {"direct_return": "yes"},
        {"labels": {"advertised": "no"}},
        {"addresses": (IP + 2,)},
    ],
    ids=str,
)
def test_services_get_the_same_shares_only_if_nothing_relevant_differs(difference):
    web = replace(LOCAL, labels={"advertised": "yes"})
    other = replace(replace(web, key="default/other", addresses=(IP + 1,)), **difference)
    advertisement = replace(ADVERTISEMENT, service_selectors=(labelled(advertised="yes"),))
    options = {
        "config": replace(CONFIG, bgp_advertisements=(advertisement,)),
        "b": replace(HEALTHY, faults=(Fault(Check.NOT_FORWARDING, f"{IP + 2}/32"),)),
    }
    together = synced(world(web, other, **options)).shares
    assert together == {**synced(world(web, **options)).shares, **synced(world(other, **options)).shares}
    assert (together[IP] is together.get(other.addresses[0])) == (not difference)


def test_node_outside_an_l2_advertisement_still_knows_the_shares():
    config = replace(CONFIG, l2_advertisements=(an_advertisement(on=(labelled(name="a"), labelled(name="b"))),))
    assert set(synced(world(LOCAL, config=config, me="c")).shares[IP].weights) == {"a", "b"}


def test_a_link_to_the_router_is_unplugged_only_without_carrier():
    assert unplugged_subnets(world(links=(replace(UPLINK, carrier=False),))) == UNPLUGGED.unplugged
    assert unplugged_subnets(world()) == ()


@pytest.mark.parametrize(
    ("peer", "expected"),
    [
        ({}, ["eth0"]),
        ({"address": ip_address("198.51.100.1")}, ["eth1"]),
        ({"address": None, "interface": "eth1"}, ["eth1"]),
        ({"vrf": "red"}, []),
    ],
)
def test_router_links(peer, expected):
    with_gateway = a_link("eth1", 3, subnets=(ip_network("10.9.0.0/24"),), gateways=(ip_address("10.9.0.1"),))
    snapshot = world(config=replace(CONFIG, peers=(replace_dataclass(PEER, **peer),)), links=(UPLINK, with_gateway))
    assert [link.name for link in segment.router_links("default", snapshot)] == expected


@pytest.mark.parametrize(
    ("service", "batch"),
    [
        (CLUSTER, BULK_FACTOR * SERVICES_PER_BATCH),
        (replace(LOCAL, ready_nodes=dict.fromkeys("abc", 1)), SERVICES_PER_BATCH),
    ],
)
def test_a_change_of_the_cluster_reaches_many_services_in_batches(service, batch):
    count = batch + 30
    services = [replace(service, key=f"default/web-{number}", addresses=(IP + number,)) for number in range(count)]
    before = world(*services, config=replace(CONFIG, pools={"default": a_pool(last="192.0.3.255")}))
    direct = synced(before)
    direct.sync(before, decided=())
    assert [len(shares.weights) for shares in direct.shares.values()] == [3] * count

    after = replace(before, cluster=world(config=before.cluster.config, c=NO_SESSION).cluster)
    direct.sync(after, decided=[services[-1].key])
    assert direct.shares[IP + count - 1].weights.keys() == {"a", "b"}
    assert sum("c" in shares.weights for shares in direct.shares.values()) == len(direct.pending) == 29
    direct.sync(after, decided=())
    assert not any("c" in shares.weights for shares in direct.shares.values())


def test_an_ip_keeps_its_shares_until_its_last_service_is_gone():
    mail = replace(CLUSTER, key="default/mail")
    both = world(CLUSTER, mail)
    direct = synced(both)
    direct.sync(replace(world(CLUSTER), cluster=both.cluster), decided=[mail.key, CLUSTER.key])
    assert direct.shares.keys() == {IP}
    direct.sync(replace(both, services={}, sharers={}), decided=[CLUSTER.key])
    assert direct.shares == {}
