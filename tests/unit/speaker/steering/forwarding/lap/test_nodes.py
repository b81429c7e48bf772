"""Whom a hub asks, and in which order."""

import math

import pytest
from msgspec.structs import replace

from speaker.decide.health import UNRELIABLE_LINK, Check, Fault, NodeHealth
from speaker.decide.steering_facts import SteeringFacts
from speaker.decide.time_limits import FORWARD_TO_LOST_S
from speaker.decide.world import Node
from speaker.steering.forwarding.lap.nodes import ROUTER_GRACE_S, LapNodes, Order
from speaker.steering.forwarding.tunnel.state import TunnelState
from tests.support.builders_speaker import a_world
from tests.unit.speaker.peers import a_table

IDLE = NodeHealth(steering_facts=SteeringFacts(has_tunnel=True))
DRAINING = NodeHealth(steering_facts=SteeringFacts(has_tunnel=True, drains=True))
NOT_FORWARDING = replace(IDLE, faults=(Fault(Check.NOT_FORWARDING),))


class Hub:
    """A node whose tunnel reaches the `others`. Each member is idle, unless `health` says otherwise."""

    def __init__(self, peers=None, *, others="abc", not_ready="", **health):
        self.peers = peers or a_table(members=others)
        self.others = frozenset(others)
        self.cluster = replace(a_world().cluster, health=dict.fromkeys(self.peers.members, IDLE) | health)
        self.nodes = LapNodes(self.peers, lambda node: node in not_ready)

    def order(self, now=0.0, *, missing="", cut_off=False, asks_all=True, router_waits=False):
        tunnel = TunnelState(open_to=self.others, missing=frozenset(missing))
        return self.nodes.order(self.cluster, tunnel, now, cut_off=cut_off, asks_all=asks_all, router_waits=router_waits)


def test_only_the_nodes_that_the_tunnel_reaches_are_asked():
    hub = Hub(a_table(members="abc"), others="ca")
    assert hub.order() == Order(("a", "c"), ("a", "c"), *[frozenset("ac")] * 3)
    assert hub.nodes.wake_at == math.inf


def test_a_node_that_has_been_rolled_back_to_the_rings_gets_nothing_even_before_it_misses_a_test():
    hub = Hub(b=NodeHealth(steering_facts=SteeringFacts(has_rings=True)))
    assert hub.order() == Order(("a", "c"), ("a", "c"), *[frozenset("ac")] * 3)


def test_in_layer_2_new_udp_flows_visit_only_the_nodes_that_drain_or_cannot_say():
    order = Hub(a_table(members="ab", answering="c"), b=DRAINING).order(asks_all=False)
    assert order.udp == ("b", "c")
    assert order.tcp == ("a", "b", "c")


@pytest.mark.parametrize(
    ("hub", "missing"),
    [
        pytest.param(lambda: Hub(a_table(members="bc", silent="a")), "", id="silent host"),
        pytest.param(lambda: Hub(a_table(members="bc", answering="a")), "a", id="missed tests"),
        pytest.param(lambda: Hub(a_table(members="bc", answering="a"), not_ready="a"), "", id="stopped Kubernetes"),
    ],
)
def test_a_node_in_doubt_without_a_speaker_is_asked_last_and_after_a_grace_period_no_more(hub, missing):
    hub = hub()
    assert hub.order(10, missing=missing) == Order(("b", "c", "a"), ("b", "c"), set("abc"), set("bc"), set("abc"))
    assert hub.nodes.wake_at == 10 + FORWARD_TO_LOST_S
    assert hub.order(hub.nodes.wake_at, missing=missing) == Order(("b", "c"), ("b", "c"), *[set("bc")] * 3)
    assert hub.nodes.wake_at == math.inf


def test_a_member_in_doubt_keeps_its_tcp_connections_but_not_its_udp_flows():
    hub = Hub()
    hub.order(0, missing="a")
    assert hub.order(3600, missing="a") == Order(("b", "c", "a"), ("b", "c"), set("abc"), set("bc"), set("bc"))


def test_a_member_whose_node_is_not_ready_is_not_in_doubt():
    assert Hub(not_ready="a").order().responsive == set("abc")


def test_a_node_without_a_speaker_stays_for_as_long_as_it_answers():
    hub = Hub(a_table(members="bc", answering="a"))
    hub.order(0)
    assert hub.order(3600).tcp == ("a", "b", "c")


def test_an_answer_begins_the_grace_period_anew():
    hub = Hub(a_table(members="bc", answering="a"))
    hub.order(0, missing="a")
    hub.order(1)
    assert "a" in hub.order(100, missing="a").takes_udp


def test_tcp_waits_as_long_as_a_router_without_bfd():
    hub = Hub(a_table(members="bc", silent="a"))
    hub.order(0, router_waits=True)
    order = hub.order(FORWARD_TO_LOST_S, router_waits=True)
    assert order.reachable - order.takes_udp == {"a"}
    assert hub.nodes.wake_at == ROUTER_GRACE_S
    assert "a" not in hub.order(ROUTER_GRACE_S, router_waits=True).reachable


def test_a_hub_that_is_cut_off_gives_up_no_node():
    hub = Hub(a_table(silent="abc"))
    hub.order(0, cut_off=True)
    assert hub.order(3600, cut_off=True).takes_udp == hub.order(3600, cut_off=True).reachable == set("abc")


@pytest.mark.parametrize(("health", "tcp"), [(NOT_FORWARDING, "bca"), (replace(IDLE, faults=(UNRELIABLE_LINK,)), "abc")])
def test_a_node_that_would_lose_new_udp_flows_gets_only_tcp(health, tcp):
    order = Hub(a=health).order()
    assert order.tcp == tuple(tcp)
    assert order.udp == ("b", "c")
    assert order.takes_udp == set("bc")


def test_a_node_whose_speaker_has_stopped_in_maintenance_gets_no_udp():
    hub = Hub(a_table(members="bc", answering="a"))
    hub.peers.follow_cluster(a_world(node={"a": Node("a", draining=True)}).cluster)
    assert hub.order().takes_udp == set("bc")


def many(count):
    return tuple(f"n{number:03}" for number in range(count))


def test_up_to_64_other_nodes_are_all_asked():
    order = Hub(others=many(64)).order()
    assert order.tcp == order.udp == many(64)


def test_among_more_nodes_only_those_that_drain_are_asked_but_all_keep_what_was_found():
    order = Hub(others=many(65), n007=DRAINING).order()
    assert order.tcp == order.udp == ("n007",)
    assert order.reachable == order.takes_udp == set(many(65))


def test_no_lap_has_more_than_64_nodes_even_if_all_drain():
    order = Hub(others=many(100), **dict.fromkeys(many(100), DRAINING)).order()
    assert len(order.tcp) == len(order.udp) == 64
