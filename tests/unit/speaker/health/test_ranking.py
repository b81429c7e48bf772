"""How health changes elections and BGP routes."""

import pytest
from msgspec.structs import replace

from config.model import BgpAdvertisement, Election
from speaker.bgp.advertising import routes
from speaker.decide.health import Check, Fault, NodeHealth
from speaker.decide.plan import decide
from speaker.decide.reason import Reason
from speaker.decide.world import TrafficPolicy
from speaker.reporting import status_view
from tests.support.builders_speaker import VIP, a_config, a_service, a_world, an_advertisement, labelled
from tests.unit.speaker.bgp.builders import ONE
from tests.unit.speaker.health.builders import SUBNET, with_health

WEB = a_service()
FIRST, SECOND, THIRD = USUAL = decide(WEB, a_world("a b c", WEB)).ranking
DEMOTED = (SECOND, THIRD, FIRST)
UNPLUGGED = Fault(Check.NO_CARRIER, SUBNET)


def ranking(faults, *advertisements):
    return decide(WEB, with_health(a_world("a b c", WEB, config=a_config(*advertisements)), **faults)).ranking


@pytest.mark.parametrize("election", list(Election))
def test_unhealthy_announcer_ranks_last_with_reason(election):
    world = a_world("a b c", WEB, me=FIRST, config=a_config(an_advertisement(election=election)))
    world = replace(world, cluster=replace(world.cluster, all_ours=True), announcers={VIP: FIRST})
    decision = decide(WEB, with_health(world, **{FIRST: UNPLUGGED}))
    assert (decision.ranking, decision.reason) == (DEMOTED, Reason.NODE_UNHEALTHY)
    reported = status_view.decision(decision)
    assert reported.detail == f"{reported.own_faults}; {reported.ranking_text}"
    assert "NoCarrier (192.0.2.0/24)" in decision.detail


def test_nothing_moves_when_all_nodes_are_unhealthy():
    assert ranking(dict.fromkeys(USUAL, UNPLUGGED)) == USUAL


def test_a_node_that_still_forwards_beats_one_that_does_not():
    assert (
        ranking({FIRST: UNPLUGGED, SECOND: replace(UNPLUGGED, recovering=True), THIRD: Fault(Check.NODE_DRAINING)}) == DEMOTED
    )


@pytest.mark.parametrize("network", ["198.51.100.0/24", "0.0.0.0/0", "::/0"])
def test_a_fault_on_another_network_moves_nothing(network):
    assert ranking({FIRST: Fault(Check.NOT_FORWARDING, network)}) == USUAL


def test_a_node_needs_an_interface_for_one_of_the_advertisements():
    faults = {FIRST: Fault(Check.NO_INTERFACE, "0.0.0.0/0", "default")}
    assert ranking(faults) == DEMOTED
    assert ranking(faults, an_advertisement(), an_advertisement("other")) == USUAL


def test_the_missing_interface_of_an_unrelated_advertisement_neither_causes_nor_hides_a_fault():
    own = Fault(Check.NO_INTERFACE, "0.0.0.0/0", "default")
    unrelated = Fault(Check.NO_INTERFACE, "0.0.0.0/0", "unrelated")
    assert NodeHealth((unrelated,)).faults_for(VIP, ["default"]) == []
    assert NodeHealth((own, unrelated)).faults_for(VIP, ["default"]) == [own]


def test_a_node_outside_the_subnet_loses_unless_interfaces_are_named():
    assert ranking({FIRST: NodeHealth()}) == DEMOTED
    assert ranking({FIRST: NodeHealth()}, an_advertisement(interfaces="eth0")) == USUAL


def test_services_that_share_an_ip_move_together():
    one, other = a_service("one", labels={"x": "1"}), a_service("other", labels={"x": "2"})
    config = a_config(*(an_advertisement(x, services=(labelled(x=x),)) for x in "12"))
    world = with_health(a_world("a b c", one, other, config=config), **{FIRST: Fault(Check.NO_INTERFACE, "0.0.0.0/0", "1")})
    assert decide(one, world).ranking == decide(other, world).ranking == DEMOTED


@pytest.mark.parametrize(
    ("service", "faults", "advertises"),
    [
        (WEB, {"a": UNPLUGGED}, False),
        (WEB, {"b": UNPLUGGED}, True),
        (WEB, {"a": UNPLUGGED, "b": UNPLUGGED}, True),
        (WEB, {"a": UNPLUGGED, "b": NodeHealth(bgp=False)}, True),
        (WEB, {"a": Fault(Check.NO_INTERFACE, "0.0.0.0/0", "default")}, True),
        (a_service(policy=TrafficPolicy.LOCAL, ready_on="a"), {"a": UNPLUGGED}, True),
    ],
)
def test_routes_are_withdrawn_only_while_a_healthier_node_advertises_them(service, faults, advertises):
    config = replace(a_config(), bgp_advertisements=(BgpAdvertisement("bgp", frozenset({"default"})),), peers=(ONE,))
    world = with_health(a_world("a b", service, config=config), **faults)
    assert bool(routes.decide(service, world.cluster, "a").offers) == advertises
