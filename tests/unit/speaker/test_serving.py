"""Whether a node can serve an IP, and which IPs of a Service stay valid when its pool changes."""

from ipaddress import ip_address

import pytest
from msgspec.structs import replace

from config.model import AddressRange, Pool
from speaker.bgp.advertising import routes
from speaker.decide import plan
from speaker.decide.health import OFF_LINK, BgpRestart, Check, Fault, NodeHealth, Restart, Stopping
from speaker.decide.serving import Obstacle, Via, is_broken, obstacle, serves
from speaker.decide.world import Node, TrafficPolicy
from tests.support.builders_speaker import VIP, a_config, a_pool, a_service, a_world, labelled
from tests.unit.speaker.bgp.builders import ONE, an_ad, router

WEB = a_service(policy=TrafficPolicy.LOCAL, ready_on="a b")
ESTABLISHED = NodeHealth(bgp=True)


def world_with(*services, health=ESTABLISHED, peer=ONE, **settings):
    """Return the world of node a, in which node b has the given health."""
    config = replace(a_config(), bgp_advertisements=(an_ad(),), peers=(peer,))
    world = a_world("a b c", *(services or [WEB]), config=config, **settings)
    return replace(world, cluster=replace(world.cluster, health={"a": ESTABLISHED, "b": health, "c": ESTABLISHED}))


def failing(check, **scope):
    return replace(ESTABLISHED, faults=(Fault(check, **scope),))


@pytest.mark.parametrize("via", Via)
@pytest.mark.parametrize(
    ("world", "expected"),
    [
        (world_with(), None),
        (world_with(node={"b": Node("b", excluded=True)}), None),
        (world_with(health=failing(Check.NODE_DRAINING)), None),
        (world_with(health=failing(Check.NOT_FORWARDING, recovering=True)), None),
        (world_with(health=failing(Check.NOT_FORWARDING, network="198.51.100.0/24")), None),
        (world_with(members=None), None),
        (world_with(members="a", join_wait="joining"), None),
        (world_with(node={"b": Node("b", network_unavailable=True)}), Obstacle.NO_NETWORK),
        (world_with(members="a c"), Obstacle.NO_SPEAKER),
        (world_with(health=failing(Check.NOT_FORWARDING)), Obstacle.UNHEALTHY),
        (world_with(a_service(policy=TrafficPolicy.LOCAL)), Obstacle.NO_ENDPOINT),
    ],
)
def test_both_protocols_find_the_same_obstacle(world, expected, via):
    assert obstacle("b", VIP, world, via) is expected


def test_a_deleted_node_serves_nothing():
    assert obstacle("d", VIP, world_with(), Via.ANY) is Obstacle.NO_NETWORK


def test_a_blocked_memberlist_port_says_nothing_about_bgp():
    alone = world_with(members="a", may_advertise="b c")
    assert serves("b", VIP, alone, Via.BGP)
    assert not serves("b", VIP, alone, Via.LAYER2)
    assert not serves("b", VIP, world_with(members="a"), Via.BGP)


def test_only_layer2_needs_the_interface_of_the_advertisement():
    world = world_with(health=failing(Check.NO_INTERFACE, network=OFF_LINK[4], advertisement="default"))
    assert obstacle("b", VIP, world, Via.LAYER2) is Obstacle.UNHEALTHY
    assert serves("b", VIP, world, Via.BGP)


GRACEFUL = router("one", 1, graceful_restart=True)


@pytest.mark.parametrize(
    ("health", "peer", "expected"),
    [
        (NodeHealth(), GRACEFUL, Obstacle.NO_ROUTES),
        (NodeHealth(restart=Restart(bgp=BgpRestart.INTERRUPTED)), GRACEFUL, None),
        (NodeHealth(restart=Restart(bgp=BgpRestart.OPENING)), GRACEFUL, None),
        (NodeHealth(restart=Restart(bgp=BgpRestart.INTERRUPTED)), ONE, Obstacle.NO_ROUTES),
        (
            NodeHealth(restart=Restart(bgp=BgpRestart.INTERRUPTED)),
            router("one", 1, graceful_restart=True, node_selectors=(labelled(rack="2"),)),
            Obstacle.NO_ROUTES,
        ),
        (NodeHealth(restart=Restart(Stopping.MAY_SHUT_DOWN)), GRACEFUL, Obstacle.NO_ROUTES),
    ],
)
def test_without_a_session_only_a_graceful_restart_keeps_the_routes(health, peer, expected):
    world = world_with(health=health, peer=peer)
    assert obstacle("b", VIP, world, Via.BGP) is expected
    assert serves("b", VIP, world, Via.LAYER2)


def test_one_working_service_on_a_shared_ip_is_enough():
    dns = a_service("dns", policy=TrafficPolicy.LOCAL, ready_on="a")
    assert [serves(node, VIP, world_with(WEB, dns)) for node in "abc"] == [True, True, False]
    assert [serves(node, VIP, world_with(dns, WEB)) for node in "abc"] == [True, True, False]
    assert serves("c", VIP, world_with(WEB, a_service("mail")))


def test_a_node_without_an_endpoint_is_not_broken():
    world = world_with(health=failing(Check.NOT_FORWARDING))
    assert is_broken("b", [VIP], world, Via.ANY)
    assert not is_broken("c", [VIP], world, Via.ANY)


def test_a_new_ipv6_prefix_leaves_the_ipv4_address_announced():
    new_prefix = AddressRange(ip_address("2001:db8:2::"), ip_address("2001:db8:2::ff"))
    pool = Pool("default", (*a_pool().ranges, new_prefix))
    config = replace(a_config(pools=(pool,)), bgp_advertisements=(an_ad(),), peers=(ONE,))
    service = a_service(address=f"{VIP} 2001:db8:1::10", allocated_from="default")
    world = a_world("a", service, config=config)
    assert plan.decide(service, world).announce.addresses == (VIP,)
    assert [str(offer.prefix) for offer in routes.decide(service, world.cluster, "a").offers] == [f"{VIP}/32"]
