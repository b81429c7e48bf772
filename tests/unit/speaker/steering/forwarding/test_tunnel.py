"""The tunnel's layout, rules and tests. tests/interop/test_tunnel.py has the kernel, and tests/simulation whole speakers."""

from ipaddress import ip_address, ip_interface, ip_network

import pytest
from msgspec.structs import replace

from metallb_py.kernel.netlink.vxlan import arrival_mac
from speaker.decide.health import NodeHealth
from speaker.decide.steering_facts import SteeringFacts, covers
from speaker.decide.world import Node
from speaker.steering.forwarding.tunnel import rules
from speaker.steering.forwarding.tunnel.layout import layout_of
from speaker.steering.forwarding.tunnel.peer_tests import BURST, PERIOD_S, WATCH_S, PeerTests, TunnelVerdict
from speaker.steering.forwarding.tunnel.state import GATEWAYS, TunnelState, gateway_of, id_of, mac_of, sender_of
from tests.support.builders_speaker import a_config, a_link, a_pool, a_service, a_world, an_advertisement

IPS = {"a": "10.0.0.1", "b": "10.0.0.2", "c": "2001:db8::3"}
NODES = {name: Node(name, uid=f"uid-{name}", internal_ip=ip_address(text)) for name, text in IPS.items()}
UPLINK = a_link("eth0", 2, subnets=(ip_network("10.0.0.0/24"),), gateways=(ip_address("10.0.0.254"),))
SECOND = a_link("eth1", 3, subnets=(ip_network("192.0.2.0/25"),))
UNNUMBERED = a_link("vlan20", 4)


def layout(*services, links=(UPLINK, SECOND, UNNUMBERED), config=None):
    return layout_of(a_world("a b c", *services, node=NODES, links=links, config=config))


def link_for(found, address):
    return next((link.name for span, link in found.arrivals if ip_address(address) in span), None)


def test_the_peers_are_the_other_nodes_with_an_ip_of_this_nodes_version():
    assert layout().peers == {mac_of(NODES["b"]): ip_address("10.0.0.2")}
    assert layout_of(a_world()) is None


def test_a_node_that_is_created_again_has_another_mac_address():
    assert mac_of(NODES["a"]) != mac_of(replace(NODES["a"], uid="new"))


def test_an_ip_comes_out_in_its_subnet_or_else_where_the_default_route_is():
    found = layout()
    assert [link_for(found, ip) for ip in ("192.0.2.127", "192.0.2.128", "10.0.0.1")] == ["eth1", "eth0", None]


def test_a_link_without_carrier_delivers_nothing_that_another_can():
    assert link_for(layout(links=(replace(UPLINK, carrier=False), SECOND)), "192.0.2.200") == "eth1"


def test_of_two_links_in_one_subnet_the_one_with_its_route_delivers():
    wifi = replace(UPLINK, name="wlan0", index=1, routed_elsewhere=UPLINK.subnets)
    assert link_for(layout(links=(wifi, UPLINK)), "192.0.2.200") == "eth0"


@pytest.mark.parametrize(
    "advertisement",
    [an_advertisement(interfaces="vlan20"), replace(an_advertisement(), gateways=(ip_interface("192.0.2.254/24"),))],
    ids=["named", "with a gateway"],
)
def test_the_ips_of_a_service_vlan_come_out_there(advertisement):
    config = a_config(advertisement)
    found = layout(links=(UPLINK, UNNUMBERED), config=config)
    assert link_for(found, "192.0.2.10") == "vlan20"
    assert covers(found.unnumbered, ip_address("192.0.2.10"), config)
    assert not layout().unnumbered


def test_the_services_of_an_invalid_pool_keep_their_way_through_the_tunnel():
    config = a_config(an_advertisement(pools="default bad"), broken=["bad"])
    found = layout(a_service(address="203.0.113.7", allocated_from="bad"), config=config)
    assert (link_for(found, "203.0.113.7"), link_for(found, "203.0.113.8")) == ("eth0", None)


def test_the_mss_leaves_room_for_the_headers_of_each_family():
    pools = (a_pool(), a_pool("six", "2001:db8:1::1", "2001:db8:1::1"))
    found = layout(config=a_config(an_advertisement(pools="default six"), pools=pools))
    *_, ipv4, ipv6 = rules.filters(found, 1450, (), begins_upgrade=False).chains["lower-mss"]
    assert ("192.0.2.0-192.0.2.255" in ipv4, ipv4[-4:], ipv6[-4:]) == (True, "1410", "1390")


def test_delivery_ends_with_the_lease_and_drops_what_it_does_not_know():
    (chain,) = rules.delivery(layout(), 7).chains.values()
    assert [rule.endswith("drop") for rule in chain] == [True, True, *[False] * (len(chain) - 3), True]


def test_an_earlier_pool_does_not_take_the_ips_in_another_links_subnet():
    pools = (a_pool("first", "10.0.0.100", "10.0.0.109"), a_pool())
    found = layout(config=a_config(an_advertisement(pools="first default"), pools=pools))
    (chain,) = rules.delivery(found, 7).chains.values()
    first_match = next(rule for rule in chain if "192.0.2.0-" in rule)
    assert arrival_mac(SECOND.index).hex(":") in first_match


def run_until(tests, start, end, *, has_tunnel=True):
    """Let no node answer, and return the times of the attempts."""
    times = []
    while (now := max(tests.wake_at, start)) < end:
        times += [now] * len(tests.take_due(now, lambda _: has_tunnel))
    return times


@pytest.mark.parametrize(
    ("has_tunnel", "verdict", "per_minute"), [(True, TunnelVerdict.BLOCKED, 6), (False, TunnelVerdict.ABSENT, 1)]
)
def test_a_silent_member_is_given_up_after_five_seconds_and_then_asked_seldom(has_tunnel, verdict, per_minute):
    tests = PeerTests()
    tests.follow(["b"], ["b"], (), 0)
    run_until(tests, 0, 4.5, has_tunnel=has_tunnel)
    assert tests.having(TunnelVerdict.UNTESTED) == {"b"}
    run_until(tests, 4.5, 5.5, has_tunnel=has_tunnel)
    assert tests.having(verdict) == {"b"}
    assert len(run_until(tests, 5.5, 65.5, has_tunnel=has_tunnel)) == per_minute
    assert tests.answered("b", 66)
    assert not tests.answered("b", 66)
    assert tests.wake_at == 66 + PERIOD_S


def test_a_node_that_is_off_is_never_given_up_and_is_asked_when_it_joins():
    tests = PeerTests()
    tests.follow(["b", "c"], [], (), 0)
    tests.answered("b", 0)
    run_until(tests, 0, 0.45)
    assert not tests.is_settled
    run_until(tests, 0.45, 0.55)
    assert tests.is_settled
    run_until(tests, 0.55, 3600)
    assert (tests.having(TunnelVerdict.MISSING), tests.having(TunnelVerdict.UNTESTED)) == ({"b"}, {"c"})
    tests.follow(["b", "c"], ["c"], (), 3600)
    assert tests.take_due(3600, bool) == ["c"]


def test_a_member_that_has_answered_gets_half_a_minute():
    tests = PeerTests()
    tests.follow(["b"], ["b"], (), 0)
    tests.answered("b", 0)
    run_until(tests, 0, PERIOD_S + 32.5)
    assert tests.having(TunnelVerdict.MISSING)
    run_until(tests, 0, PERIOD_S + 33.5)
    assert tests.having(TunnelVerdict.BLOCKED)


def test_many_nodes_are_asked_in_bursts_and_none_is_left_out():
    tests = PeerTests()
    nodes = [f"n{number}" for number in range(10 * BURST)]
    tests.follow(nodes, nodes, (), 0)
    bursts = [tests.take_due(tests.wake_at, bool) for _ in range(10)]
    assert {len(burst) for burst in bursts} == {BURST}
    assert set().union(*bursts) == set(nodes)


def answering(*, is_member):
    """Return tests in which b has answered at time 0."""
    tests = PeerTests()
    tests.follow(["b"], ["b"] * is_member, (), 0)
    tests.answered("b", 0)
    return tests


@pytest.mark.parametrize("is_member", [True, False])
def test_a_node_is_missing_after_a_second_of_silence_until_it_answers(is_member):
    tests = answering(is_member=is_member)
    run_until(tests, 0, PERIOD_S + 0.95)
    assert tests.having(TunnelVerdict.OPEN) == {"b"}
    run_until(tests, 0, PERIOD_S + 1.05)
    assert tests.having(TunnelVerdict.MISSING) == {"b"}
    assert tests.answered("b", PERIOD_S + 2)
    assert tests.having(TunnelVerdict.OPEN) == {"b"}


def test_a_node_that_leaves_memberlist_is_asked_at_once():
    tests = answering(is_member=True)
    tests.follow(["b"], [], (), 5)
    assert tests.take_due(5, bool) == ["b"]


def test_a_watched_node_is_asked_at_once_and_then_twice_a_second_until_the_watch_ends():
    tests = answering(is_member=False)
    tests.follow(["b"], [], ["b"], 5)
    assert tests.take_due(5, bool) == ["b"]
    tests.answered("b", 5)
    tests.follow(["b"], [], ["b"], 5.1)
    assert tests.wake_at == 5 + WATCH_S
    tests.follow(["b"], [], (), 5.2)
    tests.answered("b", 5.5)
    assert tests.wake_at == 5.5 + PERIOD_S


@pytest.mark.parametrize(("watched", "per_minute"), [(["b"], 120), ([], 1)])
def test_a_missing_node_without_a_speaker_is_asked_often_only_while_its_host_answers(watched, per_minute):
    tests = answering(is_member=False)
    tests.follow(["b"], [], watched, 0)
    run_until(tests, 0, 100.25)
    assert len(run_until(tests, 100.25, 160.25)) == per_minute
    assert tests.having(TunnelVerdict.MISSING) == {"b"}


@pytest.mark.parametrize(
    ("state", "facts", "awaited"),
    [
        (TunnelState(), SteeringFacts(has_tunnel=True), ["b"]),
        (TunnelState(), SteeringFacts(has_rings=True), []),
        (TunnelState(), None, []),
        (TunnelState(open_to=frozenset("b")), SteeringFacts(has_tunnel=True), []),
        (TunnelState(closed_to=frozenset("b")), SteeringFacts(has_tunnel=True), []),
    ],
)
def test_only_an_untested_node_that_has_this_releases_tunnel_is_awaited(state, facts, awaited):
    health = {"a": NodeHealth(steering_facts=SteeringFacts(has_tunnel=True)), "b": NodeHealth(steering_facts=facts)}
    assert state.awaited("a", replace(a_world().cluster, health=health)) == awaited


def test_a_problem_turns_the_tunnel_off_only_if_it_reaches_no_node():
    assert TunnelState(problem="cannot run nft").is_off
    assert not TunnelState(open_to=frozenset("b"), problem="cannot run nft").is_off
    assert not TunnelState().is_off


@pytest.mark.parametrize("version", [4, 6])
@pytest.mark.parametrize("number", [0, 2**28 - 3, 2**28 - 2, 2**48 - 1])
def test_a_gateway_is_a_host_address_of_its_network(version, number):
    mac = number.to_bytes(6)
    network = GATEWAYS[version]
    assert id_of(mac) > 0
    assert network.network_address < gateway_of(mac, version) < network.broadcast_address


def test_delivery_takes_the_laps_messages_only_from_the_peers():
    table = rules.delivery(layout(), 7)
    (chain,) = table.chains.values()
    assert table.elements["senders"] == [sender_of(mac_of(NODES["b"])).hex(":")]
    assert {"@senders" in rule for rule in chain if rule.endswith(" accept")} == {True}
