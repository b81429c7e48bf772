"""Which node announces a Service, and the reason given."""

from __future__ import annotations

from ipaddress import IPv4Address, ip_address

import pytest
from msgspec.structs import replace

from config.model import AddressRange, Election, InterfaceName, NodeName, Pool, PoolName, ServiceKey
from speaker.decide.election import ELIGIBLE, Ineligible, elect, eligibility
from speaker.decide.plan import NAMED_MAX, Announce, Decision, Plan, decide
from speaker.decide.reason import Reason
from speaker.decide.world import Node, Service, TrafficPolicy, World
from speaker.reporting import status_view
from tests.support.builders_speaker import (
    ETH0,
    ETH1,
    VIP,
    a_config,
    a_link,
    a_service,
    a_world,
    an_advertisement,
    labelled,
    nodes,
)

LOCAL = TrafficPolicy.LOCAL
TEXTS = [f"192.0.2.{last}" for last in range(1, 100)]


def everywhere(service: Service, world: World) -> list[Decision]:
    """What each node of the world decides."""
    return [decide(service, replace(world, me=name)) for name in sorted(world.cluster.nodes)]


def winner_of(service: Service, world: World) -> str | None:
    return decide(service, world).winner


def test_exactly_one_node_announces_and_all_agree_on_the_ranking() -> None:
    web = a_service()
    decisions = everywhere(web, a_world("a b c", web))
    assert [one.reason for one in decisions].count(Reason.WON_ELECTION) == 1
    assert len({one.ranking for one in decisions}) == 1
    assert {one.reason for one in decisions} == {Reason.WON_ELECTION, Reason.LOST_ELECTION}


def test_the_winner_announces_on_its_interfaces() -> None:
    web = a_service()
    world = a_world("a", web, links=(a_link("eth0"), a_link("eth1", 3, up=False)))
    assert decide(web, world).announce == Announce((VIP,), frozenset({ETH0}), on_every_interface=True)


def test_the_loser_names_the_winner() -> None:
    web = a_service()
    world = a_world("a b c", web)
    winner = winner_of(web, world)
    loser = next(name for name in "abc" if name != winner)
    assert decide(web, replace(world, me=NodeName(loser))).detail.startswith(f"{winner} is first of ")


def test_ranking_is_truncated_and_ignores_unlisted_nodes() -> None:
    web, names = a_service(), [f"n{number}" for number in range(10 * NAMED_MAX)]
    decision = decide(web, a_world(" ".join(names), web))
    assert decision.ranking == elect(VIP, nodes(" ".join(names)), {})[:NAMED_MAX]
    assert decision.detail.count(",") < NAMED_MAX
    unnamed = next(name for name in names[1:] if name not in decision.ranking)
    assert decide(web, a_world(" ".join(names), web, members=" ".join({*names} - {unnamed}))) == decision
    refused = decide(web, a_world(" ".join(names), web, members=""))
    assert (refused.reason, refused.detail.count(";") + 1) == (Reason.SPEAKER_DOWN, NAMED_MAX)


@pytest.mark.parametrize(
    ("service", "reason"),
    [
        (a_service(address=""), Reason.NO_ADDRESS),
        (a_service(invalid_ingress="example.org"), Reason.INVALID_ADDRESS),
        (a_service(address="198.51.100.1"), Reason.ADDRESS_IN_NO_POOL),
        (a_service(address="192.0.2.1 198.51.100.1"), Reason.ADDRESS_IN_NO_POOL),
        (a_service(ready_on=""), Reason.NO_READY_ENDPOINT),
    ],
)
def test_unservable_service_is_not_announced(service: Service, reason: Reason) -> None:
    for decision in everywhere(service, a_world("a b", service)):
        assert (decision.announce, decision.reason, decision.ranking) == (None, reason, ())
        assert decision.detail


def test_ip_of_invalid_pool_is_still_announced() -> None:
    web = a_service(address="198.51.100.1", allocated_from="torn")
    config = a_config(an_advertisement(pools="torn"), broken=["torn"])
    assert decide(web, a_world("a", web, config=config)).reason is Reason.WON_ELECTION


def test_an_address_of_a_deleted_pool_is_not_announced() -> None:
    web = a_service(address="198.51.100.1", allocated_from="gone")
    assert decide(web, a_world("a", web)).reason is Reason.ADDRESS_IN_NO_POOL


def test_no_advertisement_for_the_pool_means_no_announcement() -> None:
    web = a_service()
    config = a_config(an_advertisement(pools="other"))
    assert decide(web, a_world("a", web, config=config)).reason is Reason.NO_MATCHING_ADVERTISEMENT


@pytest.mark.parity("Speaker > serviceSelectors restrict the candidates")
def test_any_service_selector_may_match() -> None:
    config = a_config(an_advertisement(services=(labelled(tier="web"), labelled(tier="db"))))
    for labels, reason in (({"tier": "db"}, Reason.WON_ELECTION), ({"tier": "x"}, Reason.NO_MATCHING_ADVERTISEMENT)):
        service = a_service(labels=labels)
        assert decide(service, a_world("a", service, config=config)).reason is reason


@pytest.mark.parity("Speaker > allow-shared-ip with serviceSelectors is refused")
def test_ip_sharing_conflicts_with_service_selectors() -> None:
    config = a_config(an_advertisement("all"), an_advertisement("some", services=(labelled(tier="web"),)))
    web = a_service(labels={"tier": "web"}, may_share=True)
    decision = decide(web, a_world("a", web, config=config))
    assert decision.reason is Reason.SHARED_WITH_SERVICE_SELECTOR
    assert "some" in decision.detail
    plain = replace(web, may_share=False)
    assert decide(plain, a_world("a", plain, config=config)).reason is Reason.WON_ELECTION


@pytest.mark.parity("Speaker > policy Local: candidates are nodes with a usable endpoint, the hash decides")
def test_local_policy_leaves_nodes_with_a_ready_endpoint_only() -> None:
    web = a_service(policy=LOCAL, ready_on="b")
    world = a_world("a b c", web)
    assert decide(web, world).ranking == ("b",)
    assert decide(web, world).reason is Reason.NO_LOCAL_ENDPOINT


@pytest.mark.parametrize(("all_ours", "first"), [(True, "b"), (False, "a")])
def test_ip_leaves_terminating_node_early(*, all_ours: bool, first: str) -> None:
    """Unless a MetalLB speaker is there, which would not follow."""
    quick = next(text for text in TEXTS if elect(ip_address(text), [NodeName("a"), NodeName("b")], {})[0] == "a")
    web = a_service(address=quick, policy=LOCAL, ready_on="a b", ending_on="a")
    world = a_world("a b", web)
    world = replace(world, cluster=replace(world.cluster, all_ours=all_ours))
    assert decide(web, world).ranking[0] == first
    assert set(decide(web, world).ranking) == {"a", "b"}


def test_ip_stays_on_only_terminating_node() -> None:
    web = a_service(policy=LOCAL, ready_on="a b", ending_on="a b")
    world = a_world("a b", web)
    ours = replace(world, cluster=replace(world.cluster, all_ours=True))
    assert decide(web, ours).ranking == decide(web, world).ranking


def test_sharers_leave_a_node_together() -> None:
    web = a_service("web", policy=LOCAL, ready_on="a b", ending_on="a")
    dns = a_service("dns", policy=LOCAL, ready_on="a b", ending_on="")
    world = a_world("a b", web, dns)
    ours = replace(world, cluster=replace(world.cluster, all_ours=True))
    assert decide(web, ours).ranking == decide(dns, ours).ranking == ("b", "a")


def balanced_world(*services: Service, ours: bool = True) -> World:
    config = a_config(an_advertisement(election=Election.BALANCED))
    world = a_world("a b c", *services, config=config)
    return replace(world, cluster=replace(world.cluster, all_ours=ours))


def many(count: int) -> list[Service]:
    return [a_service(f"s{number}", TEXTS[number]) for number in range(count)]


def test_balanced_addresses_are_spread_evenly_and_all_speakers_agree() -> None:
    services = many(30)
    world = balanced_world(*services)
    winners = [winner_of(service, world) for service in services]
    assert {winners.count(node) for node in "abc"} == {10}
    for service in services:
        assert [one.reason for one in everywhere(service, world)].count(Reason.WON_ELECTION) == 1
        assert len({one.ranking for one in everywhere(service, world)}) == 1


def test_balanced_mode_uses_hash_beside_metallb() -> None:
    services = many(30)
    world, plain = balanced_world(*services, ours=False), a_world("a b c", *services)
    assert [winner_of(one, world) for one in services] == [winner_of(one, plain) for one in services]


def test_preference_and_termination_outweigh_balance() -> None:
    services = many(10)
    config = a_config(an_advertisement(election=Election.BALANCED, prefer={10: labelled(rack="1")}))
    world = a_world("a b c", *services, config=config, node={"b": Node(NodeName("b"), {"rack": "1"})})
    world = replace(world, cluster=replace(world.cluster, all_ours=True))
    assert {winner_of(one, world) for one in services} == {"b"}
    ending = [
        replace(one, policy=LOCAL, ready_nodes=dict.fromkeys(nodes("a b c"), 1), terminating_nodes=nodes("a"))
        for one in services
    ]
    assert {winner_of(one, balanced_world(*ending)) for one in ending} == {"b", "c"}


def test_balanced_mode_groups_sharers_and_skips_unservable() -> None:
    shared = [a_service(name, TEXTS[0], policy=LOCAL, ready_on=on) for name, on in (("one", "a b"), ("two", "b c"))]
    nobody = a_service("nobody", TEXTS[1], policy=LOCAL, ready_on="")
    world = balanced_world(*shared, nobody)
    assert [winner_of(one, world) for one in shared] == ["b", "b"]
    assert winner_of(nobody, world) is None


def test_cluster_policy_needs_no_endpoint_on_the_announcing_node() -> None:
    web = a_service(ready_on="b")
    assert set(decide(web, a_world("a b c", web)).ranking) == {"a", "b", "c"}


def test_local_policy_with_endpoints_that_name_no_node_has_no_candidate() -> None:
    web = replace(a_service(policy=LOCAL), ready_nodes={})
    decision = decide(web, a_world("a b", web))
    assert (decision.reason, decision.ranking) == (Reason.NO_LOCAL_ENDPOINT, ())
    assert "a" in decision.detail


@pytest.mark.parametrize(
    ("world", "reason"),
    [
        (a_world("a b", members="a"), Reason.SPEAKER_DOWN),
        (a_world("a", members="a b"), Reason.NODE_UNKNOWN),
        (a_world("a", node={"b": Node(NodeName("b"), excluded=True)}, members="a b"), Reason.NODE_EXCLUDED),
        (
            a_world("a", node={"b": Node(NodeName("b"), network_unavailable=True)}, members=None),
            Reason.NODE_NETWORK_UNAVAILABLE,
        ),
        (a_world("a"), Reason.NODE_UNKNOWN),
    ],
)
@pytest.mark.parity("Speaker > the exclude label > on one node")
def test_ineligible_nodes_are_not_candidates(world: World, reason: Reason) -> None:
    web = a_service()
    verdict = eligibility(web, NodeName("b"), world)
    assert isinstance(verdict, Ineligible)
    assert verdict.reason is reason
    decision = decide(web, replace(world, me=NodeName("b")))
    assert (decision.ranking, decision.reason) == (("a",), reason)
    assert "a is first of a for" in decision.detail


@pytest.mark.parity("Speaker > the exclude label > ignored with the flag")
def test_the_exclude_label_can_be_ignored() -> None:
    world = a_world("", node={"a": Node(NodeName("a"), excluded=True)}, members=None, honour_exclude_label=False)
    assert eligibility(a_service(), NodeName("a"), world) is ELIGIBLE


def test_service_without_ip_is_ineligible() -> None:
    verdict = eligibility(a_service(address=""), NodeName("a"), a_world("a"))
    assert isinstance(verdict, Ineligible)
    assert verdict.reason is Reason.NO_ADDRESS


def test_with_gossip_disabled_every_node_is_a_candidate() -> None:
    web = a_service()
    assert set(decide(web, a_world("a b c", web, members=None)).ranking) == {"a", "b", "c"}


def test_no_nodes_give_no_winner() -> None:
    web = a_service()
    assert (decide(web, a_world("", web)).reason, decide(web, a_world("", web)).detail) == (
        Reason.NO_CANDIDATE,
        "no node is known",
    )


def test_different_obstacles_are_all_named() -> None:
    web = a_service()
    world = a_world("a b", web, members="b", node={"b": Node(NodeName("b"), excluded=True)})
    decision = decide(web, world)
    assert decision.reason is Reason.NO_CANDIDATE
    assert "a is not a member" in decision.detail
    assert "b has the label" in decision.detail


def test_node_selectors_of_any_matching_advertisement_make_a_candidate() -> None:
    config = a_config(an_advertisement("one", on=(labelled(rack="1"),)), an_advertisement("two", on=(labelled(rack="2"),)))
    racks = {name: Node(NodeName(name), {"rack": rack}) for name, rack in (("a", "1"), ("b", "2"), ("c", "3"))}
    web = a_service()
    world = a_world("a b c", web, config=config, node=racks, me="c")
    decision = decide(web, world)
    assert set(decision.ranking) == {"a", "b"}
    assert decision.reason is Reason.NO_MATCHING_ADVERTISEMENT


def test_preferences_of_matching_advertisements_add_up() -> None:
    racks = {name: Node(NodeName(name), {"rack": rack}) for name, rack in (("a", "1"), ("b", "2"), ("c", "3"))}
    config = a_config(
        an_advertisement("one", prefer={60: labelled(rack="1"), 50: labelled(rack="3")}),
        an_advertisement("two", prefer={20: labelled(rack="3")}),
        an_advertisement("elsewhere", pools="other", prefer={100: labelled(rack="2")}),
    )
    web = a_service()
    assert decide(web, a_world("a b c", web, config=config, node=racks)).ranking == ("c", "a", "b")


def test_preference_applies_only_to_selected_nodes() -> None:
    racks = {name: Node(NodeName(name), {"rack": rack}) for name, rack in (("a", "1"), ("b", "2"))}
    web = a_service()
    plain = decide(web, a_world("a b", web, node=racks)).ranking
    config = a_config(
        an_advertisement("all"), an_advertisement("one", on=(labelled(rack="1"),), prefer={100: labelled(rack="2")})
    )
    assert decide(web, a_world("a b", web, config=config, node=racks)).ranking == plain


def test_both_addresses_follow_the_election_of_the_first() -> None:
    config = a_config()
    both = a_service(address="192.0.2.10 192.0.2.11")
    world = a_world("a b c", both, config=config)
    alone = a_service("alone", "192.0.2.10")
    assert decide(both, world).ranking == decide(alone, world).ranking


def test_local_sharers_get_a_common_owner() -> None:
    web = a_service("web", policy=LOCAL, ready_on="a b", may_share=True)
    dns = a_service("dns", policy=LOCAL, ready_on="b c", may_share=True)
    world = a_world("a b c", web, dns)
    assert decide(web, world).ranking == decide(dns, world).ranking == ("b",)


def test_sharers_without_a_common_node_are_refused_with_a_reason() -> None:
    web = a_service("web", policy=LOCAL, ready_on="a")
    dns = a_service("dns", policy=LOCAL, ready_on="c")
    decision = decide(web, a_world("a b c", web, dns))
    assert (decision.reason, decision.announce) == (Reason.SHARERS_DISAGREE, None)
    assert "default/dns" in decision.detail


def test_unservable_sharer_is_ignored() -> None:
    web = a_service("web", policy=LOCAL, ready_on="a")
    idle = a_service("idle", policy=LOCAL, ready_on="")
    homeless = replace(a_service("homeless", policy=LOCAL), ready_nodes={})
    assert decide(web, a_world("a b", web, idle, homeless)).ranking == ("a",)


def test_deleted_sharer_is_ignored() -> None:
    web = a_service()
    world = replace(a_world("a", web), sharers={web.addresses[0]: (web.key, ServiceKey("default/gone"))})
    assert decide(web, world).reason is Reason.WON_ELECTION


_RANGES = ((ip_address("2001:db8::"), ip_address("2001:db8::ff")), (ip_address("192.0.2.0"), ip_address("192.0.2.255")))
DUAL = a_config(pools=(Pool(PoolName("default"), tuple(AddressRange(*ends) for ends in _RANGES)),))
LINK_LOCAL = ip_address("fe80::1").packed


def test_an_ipv6_address_is_announced_where_there_is_a_link_local_address() -> None:
    web = a_service(address="2001:db8::1")
    links = (a_link(link_locals=(LINK_LOCAL,)), a_link("eth1", 3))
    announce = decide(web, a_world("a", web, config=DUAL, links=links)).announce
    assert announce == Announce(web.addresses, frozenset({ETH0}), on_every_interface=True)


def test_an_ipv6_address_needs_a_link_local_address() -> None:
    web = a_service(address="2001:db8::1")
    decision = decide(web, a_world("a", web, config=DUAL))
    assert (decision.announce, decision.reason) == (None, Reason.NO_USABLE_INTERFACE)
    assert decision.detail == "eth0 has no IPv6 link-local address"


def test_a_cause_that_both_ip_families_share_is_named_once() -> None:
    web = a_service(address="192.0.2.10 2001:db8::1")
    decision = decide(web, a_world("a", web, config=DUAL, links=(a_link(up=False),)))
    assert decision.detail == "eth0 is down"


def test_partial_dual_stack_announcement_is_explained() -> None:
    web = a_service(address="192.0.2.10 2001:db8::1")
    decision = decide(web, a_world("a", web, config=DUAL))
    assert decision.announce == Announce((VIP,), frozenset({ETH0}), on_every_interface=True)
    assert decision.detail.endswith("; 2001:db8::1 is not announced: eth0 has no IPv6 link-local address")
    assert status_view.decision(decision).without_interface == {"2001:db8::1": "eth0 has no IPv6 link-local address"}


def test_both_families_follow_the_election_of_the_first_address() -> None:
    web = a_service(address="2001:db8::1 192.0.2.10")
    links = (a_link(link_locals=(LINK_LOCAL,)),)
    worlds = [a_world("a b c", web, me=me, config=DUAL, links=links) for me in "abc"]
    announcing = [one.announce for one in (decide(web, world) for world in worlds) if one.announce is not None]
    assert [one.addresses for one in announcing] == [web.addresses]
    assert decide(web, worlds[0]).ranking == elect(web.addresses[0], worlds[0].cluster.nodes, {})


@pytest.mark.parity("Speaker > interfaces of several advertisements are merged")
def test_interfaces_of_matching_advertisements_are_merged() -> None:
    config = a_config(
        an_advertisement("one", interfaces="eth0"),
        an_advertisement("two", interfaces="eth1"),
        an_advertisement("elsewhere", on=(labelled(rack="9"),)),
    )
    web = a_service()
    links = tuple(a_link(name, index) for index, name in enumerate(("eth0", "eth1", "eth2"), 2))
    announce = decide(web, a_world("a", web, config=config, links=links)).announce
    assert announce == Announce((VIP,), frozenset({ETH0, ETH1}), on_every_interface=False)


def test_unusable_interfaces_are_explained() -> None:
    config = a_config(an_advertisement(interfaces="eth0 eth7"))
    web = a_service()
    decision = decide(web, a_world("a", web, config=config, links=(a_link(up=False),)))
    assert (decision.announce, decision.reason) == (None, Reason.NO_USABLE_INTERFACE)
    assert decision.detail == "eth0 is down, eth7 does not exist"


def announcing(name: str, *addresses: str, on: str = "eth0") -> Decision:
    packed = tuple(IPv4Address(address) for address in addresses)
    announce = Announce(packed, frozenset(InterfaceName(one) for one in on.split()), on_every_interface=False)
    return Decision(ServiceKey(name), packed, announce, Reason.WON_ELECTION, "", (NodeName("a"),))


def test_an_address_is_owned_on_the_interfaces_of_all_its_services() -> None:
    plan = Plan()
    assert plan.adopt(announcing("x", "192.0.2.10")) == {VIP}
    plan.adopt(announcing("y", "192.0.2.10", on="eth1"))
    assert plan.interfaces_of(VIP) == {ETH0, ETH1}
    assert plan.layer2() == {VIP: {ETH0, ETH1}}
    assert plan.services_at(VIP) == ("x", "y")
    plan.check_invariants()


@pytest.mark.parity("Wire > an address has as many users as services")
def test_an_address_is_withdrawn_when_its_last_service_leaves() -> None:
    plan = Plan()
    plan.adopt(announcing("x", "192.0.2.10"))
    plan.adopt(announcing("y", "192.0.2.10"))
    plan.forget(ServiceKey("x"))
    assert plan.interfaces_of(VIP) == {ETH0}
    assert plan.forget(ServiceKey("y")) == {VIP}
    assert plan.interfaces_of(VIP) == frozenset()
    assert plan.forget(ServiceKey("never")) == frozenset()
    plan.check_invariants()
    assert not plan.decisions


def test_adopt_returns_old_and_new_ip() -> None:
    plan = Plan()
    plan.adopt(announcing("x", "192.0.2.10"))
    assert plan.adopt(announcing("x", "192.0.2.11")) == {VIP, IPv4Address("192.0.2.11")}
    plan.adopt(Decision(ServiceKey("x"), (), None, Reason.NO_ADDRESS, ""))
    plan.check_invariants()


def test_every_reason_has_value_and_sentence() -> None:
    assert len({reason.value for reason in Reason}) == len({reason.sentence for reason in Reason}) == len(Reason)
    assert all(reason.value == reason.name for reason in Reason)


def test_sticky_announcer_keeps_ip() -> None:
    web = a_service()
    rivals = elect(VIP, nodes("a b c"), {})
    config = a_config(an_advertisement(election=Election.STICKY))
    world = a_world("a b c", web, config=config)
    ours = replace(world, cluster=replace(world.cluster, all_ours=True), announcers={VIP: rivals[2]})
    decisions = everywhere(web, ours)
    assert {one.ranking for one in decisions} == {(rivals[2], *rivals[:2])}
    assert all(one.detail.startswith(f"{rivals[2]} keeps it and is first of ") for one in decisions)
    assert decide(web, replace(ours, announcers={VIP: NodeName("gone")})).ranking == rivals
    # MetalLB's speakers know of no sticky IPs.
    assert decide(web, replace(world, announcers={VIP: rivals[2]})).ranking == rivals


def test_terminating_sticky_announcer_loses_ip() -> None:
    web = a_service(policy=LOCAL, ready_on="a b", ending_on="a")
    world = a_world("a b", web, config=a_config(an_advertisement(election=Election.STICKY)))
    world = replace(world, cluster=replace(world.cluster, all_ours=True), announcers={VIP: NodeName("a")})
    assert winner_of(web, world) == "b"
    ending = replace(web, terminating_nodes=nodes("a b"))
    assert winner_of(ending, replace(world, services={web.key: ending})) == "a"


def test_sticky_decision_names_preferred_node() -> None:
    web = a_service()
    advertisement = an_advertisement(election=Election.STICKY, prefer={5: labelled(rack="x")})
    world = a_world("a b", web, config=a_config(advertisement), node={"b": Node(NodeName("b"), {"rack": "x"})})
    ours = replace(world, cluster=replace(world.cluster, all_ours=True), announcers={VIP: NodeName("a")})
    assert (winner_of(web, ours), decide(web, ours).preferred) == ("a", "b")
    assert (winner_of(web, replace(ours, announcers={})), decide(web, replace(ours, announcers={})).preferred) == ("b", None)


def test_node_ip_is_announced_only_by_its_node() -> None:
    """Whoever else answered for it would cut the node off."""
    web = a_service()
    for owner in "abc":
        of_owner = {owner: Node(NodeName(owner), addresses=(VIP,))}
        world = a_world("a b c", web, node=of_owner)
        assert winner_of(web, world) == owner
        assert decide(web, world).ranking == (owner,)
    others = frozenset(nodes("a b"))
    left = replace(world, cluster=replace(world.cluster, members=others))
    assert {one.announce for one in everywhere(web, left)} == {None}
    assert eligibility(web, NodeName("a"), left) == Ineligible(
        Reason.ADDRESS_OF_NODE, "192.0.2.10 is the address of node c, so a must not answer for it"
    )


def test_ip_of_several_nodes_is_elected_normally() -> None:
    """kube-proxy's IPVS mode puts the addresses of Services on every node, and some cloud providers report them."""
    web = a_service()
    every = {name: Node(NodeName(name), addresses=(VIP,)) for name in "abc"}
    assert decide(web, a_world("a b c", web, node=every)).ranking == decide(web, a_world("a b c", web)).ranking
