"""Which node announces an IP while it is transferred between Services."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from config.model import BgpAdvertisement, NodeName, PoolName, ServiceKey
from config.transfer import TransferRole, TransferState
from speaker.bgp.advertising import routes
from speaker.decide.plan import decide
from speaker.decide.transfer import with_transfer_endpoints
from speaker.decide.world import Service, TrafficPolicy, World
from tests.support.builders_speaker import a_service, a_world

LOCAL = TrafficPolicy.LOCAL
OLD, NEW = ServiceKey("default/old"), ServiceKey("default/new")


def during(role: TransferRole, old: Service, new: Service) -> World:
    """A world in which the old Service transfers its IP to the new one."""
    return a_world("a b c d", replace(old, transfer=TransferState(role, NEW)), new)


def winners(world: World) -> set[str | None]:
    """The winners that every node computes for both Services."""
    return {
        decide(world.services[key], replace(world, me=node)).winner
        for key in (OLD, NEW)
        if world.services[key].addresses == world.services[OLD].addresses
        for node in world.cluster.nodes
    }


def test_cluster_policy_keeps_owner() -> None:
    old, new = a_service("old", ready_on="a b"), a_service("new", ready_on="c")
    before = {decide(old, a_world("a b c d", old)).winner}
    for role in (TransferRole.GIVES, TransferRole.LEAVES):
        assert winners(during(role, old, new)) == before
    assert {decide(new, a_world("a b c d", new)).winner} == before


@pytest.mark.parametrize("role", [TransferRole.GIVES, TransferRole.LEAVES])
def test_of_two_local_services_a_node_with_endpoints_of_both_announces(role: TransferRole) -> None:
    for old_on, new_on, both in (("a b", "b c", "b"), ("a c d", "b d", "d"), ("c", "a b c d", "c")):
        old, new = a_service("old", policy=LOCAL, ready_on=old_on), a_service("new", policy=LOCAL, ready_on=new_on)
        assert winners(during(role, old, new)) == {both}
        assert winners(during(role, old, replace(new, addresses=()))) == {both}, "also before the new one has the address"


def test_ip_moves_during_transfer_without_common_node() -> None:
    old, new = a_service("old", policy=LOCAL, ready_on="a"), a_service("new", policy=LOCAL, ready_on="c")
    assert winners(during(TransferRole.GIVES, old, new)) == {"a"}
    assert winners(during(TransferRole.LEAVES, old, new)) == {"c"}


def test_mixed_policies_follow_local_endpoints() -> None:
    old, new = a_service("old", ready_on="a b"), a_service("new", policy=LOCAL, ready_on="c")
    for role in (TransferRole.GIVES, TransferRole.LEAVES):
        assert winners(during(role, old, new)) == {"c"}
    assert decide(old, during(TransferRole.GIVES, old, replace(new, ready=False, ready_nodes={}))).winner is not None


def advertising_nodes(world: World) -> str:
    """The nodes that advertise the IP by BGP, for either Service."""
    config = replace(world.cluster.config, bgp_advertisements=(BgpAdvertisement("ad", frozenset({PoolName("default")})),))
    cluster = replace(world.cluster, config=config)
    shown = [world.services[key] for key in (OLD, NEW) if world.services[key].addresses]
    told = {
        node
        for one in shown
        for node in cluster.nodes
        if routes.decide(with_transfer_endpoints(one, world), cluster, node).offers
    }
    return " ".join(sorted(told))


def test_bgp_uses_the_same_nodes() -> None:
    everywhere = during(TransferRole.GIVES, a_service("old", ready_on="a"), a_service("new", ready_on="b"))
    assert advertising_nodes(everywhere) == "a b c d"
    old, new = a_service("old", policy=LOCAL, ready_on="a b c"), a_service("new", policy=LOCAL, ready_on="b c d")
    for role in (TransferRole.GIVES, TransferRole.LEAVES):
        assert advertising_nodes(during(role, old, new)) == "b c"
        assert advertising_nodes(during(role, old, replace(new, addresses=()))) == "b c"
    apart = replace(new, ready_nodes={NodeName("d"): 1})
    assert advertising_nodes(during(TransferRole.GIVES, old, apart)) == "a b c"
    assert advertising_nodes(during(TransferRole.LEAVES, old, apart)) == "d"


def test_finished_transfer_has_no_effect() -> None:
    new = replace(a_service("new", policy=LOCAL, ready_on="c"), transfer=TransferState(TransferRole.TOOK, OLD))
    assert with_transfer_endpoints(new, a_world("a b c d", new)) is new


def test_a_service_harms_only_itself_with_the_annotation() -> None:
    victim = a_service("new", "192.0.2.11", policy=LOCAL, ready_on="a")
    world = during(TransferRole.LEAVES, a_service("old", policy=LOCAL, ready_on="c"), victim)
    assert with_transfer_endpoints(victim, world) is victim


def test_the_announcer_stays_until_the_proxies_have_caught_up() -> None:
    for node in "abcd":
        old = replace(a_service("old", policy=LOCAL, ready_on=node), addresses=())
        new = replace(a_service("new", ready_on="a b c d"), transfer=TransferState(TransferRole.TOOK, OLD))
        assert decide(new, during(TransferRole.LEAVES, old, new)).winner == node
