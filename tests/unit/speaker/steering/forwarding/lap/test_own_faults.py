"""When a node denies having its connections."""

import math
from ipaddress import ip_address

import pytest
from msgspec.structs import replace

from speaker.decide.health import BgpRestart, Check, Fault, NodeHealth, Restart, peer_id
from speaker.decide.steering_facts import SteeringFacts
from speaker.decide.time_limits import FORWARD_TO_LOST_S
from speaker.steering.forwarding.lap.own_faults import OwnFaults
from tests.support.builders_speaker import VIP, a_world

VIP6 = ip_address("2001:db8::10")
IPS = {VIP, VIP6}
ROUTED = NodeHealth(bgp=True, steering_facts=SteeringFacts())
NO_ROUTER = NodeHealth(peers_down=(peer_id("tor"),), steering_facts=SteeringFacts(unrouted=(4,)))


def world(own, other=ROUTED):
    made = a_world()
    return replace(made, cluster=replace(made.cluster, health={"a": own, "b": other}))


def failing(check, **details):
    return world(NodeHealth(faults=(Fault(check, **details),)))


def disowned_in_the_end(snapshot, *, conntrack_full=False):
    faults = OwnFaults()
    faults.disowned(snapshot, IPS, 0, conntrack_full=conntrack_full)
    return faults.disowned(snapshot, IPS, 3600, conntrack_full=conntrack_full)


@pytest.mark.parametrize("check", [Check.NOT_FORWARDING, Check.UNREACHABLE, Check.NO_CARRIER])
def test_a_broken_node_disowns_its_connections_after_a_grace_period(check):
    faults = OwnFaults()
    assert not faults.disowned(failing(check), IPS, 10, conntrack_full=False)
    assert faults.wake_at == 10 + FORWARD_TO_LOST_S
    assert faults.disowned(failing(check), IPS, faults.wake_at, conntrack_full=False) == IPS
    assert faults.wake_at == math.inf


def test_a_recovery_ends_that_at_once_and_the_next_fault_has_a_new_grace_period():
    faults = OwnFaults()
    faults.disowned(failing(Check.NO_CARRIER), IPS, 0, conntrack_full=False)
    assert not faults.disowned(failing(Check.NO_CARRIER, recovering=True), IPS, 10, conntrack_full=False)
    assert not faults.disowned(failing(Check.NO_CARRIER), IPS, 11, conntrack_full=False)


def test_a_fault_affects_only_the_ips_in_its_network():
    assert disowned_in_the_end(failing(Check.NOT_FORWARDING, network="192.0.2.0/24")) == {VIP}


@pytest.mark.parametrize("check", [Check.NODE_DRAINING, Check.KUBE_PROXY_FAILING])
def test_a_fault_that_spares_open_connections_disowns_none(check):
    assert not disowned_in_the_end(failing(check))


def test_a_full_conntrack_table_excuses_only_the_forwarding_check():
    assert not disowned_in_the_end(failing(Check.NOT_FORWARDING), conntrack_full=True)
    assert disowned_in_the_end(failing(Check.NO_CARRIER), conntrack_full=True) == IPS


def test_a_node_without_sessions_and_gateway_disowns_that_ip_version():
    assert disowned_in_the_end(world(NO_ROUTER)) == {VIP}


@pytest.mark.parametrize(
    "snapshot",
    [
        pytest.param(world(replace(NO_ROUTER, bgp=True)), id="another session is up"),
        pytest.param(world(replace(NO_ROUTER, peers_down=())), id="no BGP"),
        pytest.param(world(replace(NO_ROUTER, steering_facts=SteeringFacts())), id="the gateway answers"),
        pytest.param(world(replace(NO_ROUTER, restart=Restart(bgp=BgpRestart.INTERRUPTED))), id="the speaker restarts"),
        pytest.param(world(NO_ROUTER, other=NO_ROUTER), id="the router restarts"),
        pytest.param(a_world(), id="no health reports"),
    ],
)
def test_a_harmless_loss_of_the_router_disowns_nothing(snapshot):
    assert not disowned_in_the_end(snapshot)
