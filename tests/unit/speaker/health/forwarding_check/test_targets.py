"""Which nodes are probed, over which subnet, and at which MAC address."""

from ipaddress import ip_interface

from msgspec.structs import replace

from speaker.decide.health import OFF_LINK, NodeHealth
from speaker.decide.world import Node, TrafficPolicy
from speaker.health import local
from speaker.health.forwarding_check.targets import groups, scopes
from tests.support.builders_speaker import OTHER_MAC, a_config, a_link, a_pool, a_service, a_world
from tests.unit.speaker.health.builders import LINK, SUBNET, address_of, with_health

OWN = address_of("a")
OWN_V6 = ip_interface("2001:db8::1/64")


def test_a_node_outside_the_subnet_is_not_probed():
    outside = NodeHealth(addresses=(ip_interface("198.51.100.2/24"),))
    world = with_health(a_world(), b=outside)
    assert groups(world, {OWN: LINK})[SUBNET].peers == {"c": address_of("c").ip}


def test_only_a_node_with_an_endpoint_is_a_control_for_a_local_service():
    service = replace(a_service(policy=TrafficPolicy.LOCAL, ready_on="b e"), probe_port=80)
    group = groups(with_health(a_world("a b c d e")), {OWN: LINK})[SUBNET]
    assert group.controls("b") == ["c", "d"]
    assert group.controls("b", service) == ["e"]


def test_a_guard_counts_only_if_it_covers_the_same_pools():
    world = with_health(a_world())
    assert not groups(world, {OWN: LINK})[SUBNET].unguarded
    config = a_config(pools=(a_pool(), a_pool("new", "203.0.113.0", "203.0.113.9")))
    with_new_pool = replace(world, cluster=replace(world.cluster, config=config))
    assert groups(with_new_pool, {OWN: LINK})[SUBNET].unguarded == {"b", "c"}


def test_a_dual_stack_node_probes_a_routed_pool_over_the_subnet_of_its_node_ip():
    config = a_config(pools=(a_pool(first="203.0.113.0", last="203.0.113.9"),))
    world = a_world(config=config, node={"a": Node("a", addresses=(OWN.ip, OWN_V6.ip))})
    storage = ip_interface("198.51.100.1/24")
    assert scopes(world, [storage, OWN, OWN_V6]) == {OFF_LINK[4]: OWN}


def test_a_node_with_several_interfaces_publishes_the_mac_of_its_ipv4_address():
    own = {OWN: LINK, OWN_V6: LINK}
    second = a_link("eth1", 3, mac=OTHER_MAC)
    assert local.macs(a_world(links=(LINK, second)), own, own) == {OWN.packed: LINK.mac}
    assert local.macs(a_world(links=(LINK,)), own, own) == {}
