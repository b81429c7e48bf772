"""Which return paths a node has, and their rules. tests/networks/test_return_path.py sends packets through them."""

from ipaddress import ip_network

import pytest
from msgspec.structs import replace

from config.gateway import GATEWAY, ReturnPathNumbers, gateways
from metallb_py.kernel.netlink.model import Action, Rule
from speaker.layer2.vlans import own_advertisements
from speaker.return_path import marks, rules
from speaker.return_path.paths import PATHS_MAX, paths
from tests.support.builders_speaker import a_config, a_link, a_world, an_advertisement

MAIN = a_link("eth0", 2, subnets=(ip_network("198.51.100.0/24"),))
VLAN = a_link("eth1", 3, subnets=(ip_network("192.0.2.0/25"),))
UNNUMBERED = a_link("eth2", 4)
NUMBERS = ReturnPathNumbers(mark_shift=8, priority=300, table=900)
HOST = rules.HostSetup(NUMBERS, marks.for_packets((), NUMBERS, ()))


def world(*annotations, links=(MAIN, VLAN, UNNUMBERED), nodes="a"):
    advertisements = (
        replace(an_advertisement(f"l2-{n}"), gateways=gateways({GATEWAY: ip})) for n, ip in enumerate(annotations)
    )
    return a_world(nodes, config=a_config(*advertisements), links=links)


def test_the_interface_in_the_gateways_subnet_is_used():
    (path,) = paths(world("192.0.2.1"))
    assert (path.link, path.subnets) == (VLAN, VLAN.subnets)


def test_otherwise_an_interface_without_an_address_gets_the_annotations_subnet():
    (path,) = paths(world("192.0.2.129/26"))
    assert (path.link, path.subnets) == (UNNUMBERED, (ip_network("192.0.2.128/26"),))


def test_a_gateway_of_a_family_that_the_pools_lack_has_no_path():
    assert paths(world("2001:db8::1")) == []


def test_advertisements_with_the_same_gateway_share_a_path():
    (path,) = paths(world("192.0.2.1", "192.0.2.1"))
    assert path.advertisements == ("l2-0", "l2-1")


def test_a_path_outlasts_the_selection_of_its_node():
    before, deselected = paths(world("192.0.2.1")), world("192.0.2.1", nodes="b")
    assert paths(deselected) == own_advertisements(deselected) == []
    assert paths(deselected, before) == before


def test_a_path_keeps_its_number_when_another_vlan_is_added():
    assert paths(world("192.0.2.1"))[0].number == paths(world("192.0.2.129", "192.0.2.1"))[1].number


def test_paths_have_distinct_numbers_up_to_the_limit():
    found = paths(world(*(f"192.0.2.{host}" for host in range(1, PATHS_MAX + 3))))
    assert sorted(path.number for path in found) == list(range(PATHS_MAX))


def test_requests_skip_the_reply_table():
    (path,) = paths(world("192.0.2.1"))
    landing, jump, lookup = rules.routing(path, HOST)
    assert (jump.action, jump.incoming, jump.target) == (Action.GOTO, "eth1", landing.priority)
    assert NUMBERS.priority == jump.priority < lookup.priority < landing.priority
    assert [(route.table, str(route.network), route.gateway) for route in rules.routes(path, NUMBERS)] == [
        (lookup.target, "192.0.2.1/32", None),
        (lookup.target, "192.0.2.0/25", None),
        (lookup.target, "0.0.0.0/0", path.gateway),
    ]


def test_nftables_sets_the_mark_that_routing_looks_for():
    (path,) = paths(world("192.0.2.1"))
    *_, lookup = rules.routing(path, HOST)
    assert f"| {lookup.mark:#x} accept" in rules.marking([path], HOST).chains["from-node"][1]
    assert not rules.marking([], HOST).chains


@pytest.mark.parametrize(
    ("shift", "selectors", "mask", "collides"),
    [
        (None, [(0x40, 0x60), (0x200, 0xF00), (0x80000, 0xFF0000), (0xCA6C, 0xFFFFFFFF), (1, 1)], 0x9F, False),
        (None, [(0x80, 0x80)], 0x7F, False),
        (None, [(0x1280, 0xFFFFFFFF)], 0x7F, False),
        (None, [(0x80, 0x9E)], 0x9F, False),
        (None, [(0, 0xFF)], 0x9F, True),
        (0, [(0x40, 0x60)], 0x7F, True),
        (8, [(0x40, 0x60)], 0x7F00, False),
    ],
)
def test_the_marks_avoid_other_rules_unless_the_user_has_chosen_them(shift, selectors, mask, collides):
    path, numbers = replace(*paths(world("192.0.2.1")), number=0), replace(NUMBERS, mark_shift=shift)
    foreign = [Rule(4, 32500, Action.LOOKUP, 180, *selector) for selector in selectors]
    chosen = marks.for_packets([path], numbers, foreign)
    assert (chosen.mask, bool(marks.collision(path, chosen, numbers, foreign))) == (mask, collides)


def test_a_transparent_proxy_keeps_its_table_under_a_mark_that_its_own_rule_ignores():
    (path,), proxy = paths(world("192.0.2.1")), Rule(4, 9, Action.LOOKUP, 2004, 0x100, 0x100)
    host = replace(HOST, filtered=frozenset([path]), proxies=(proxy,))
    *_, alias = rules.routing(path, host)
    assert (alias.target, alias.incoming, proxy.matches(alias.mark)) == (2004, "eth1", False)
    assert f"| {alias.mark:#x} accept" in rules.marking([path], host).chains["after-filters"][1]


def test_without_a_default_route_icmp_errors_use_the_path_as_a_last_resort():
    (path,) = paths(world("192.0.2.1"))
    *_, lookup, last = rules.routing(path, replace(HOST, unrouted=frozenset([4])))
    assert (last.priority > 32767, last.target, last.ip_protocol) == (True, lookup.target, 1)
