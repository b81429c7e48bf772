"""Which node is asked first about an IP's connections, and when the IP is unsettled."""

import pytest
from msgspec.structs import replace

from config.model import BgpAdvertisement, Config, Peer
from speaker.decide.buckets import ALL, BUCKETS, NONE
from speaker.decide.direct_return import Shares
from speaker.decide.health import NodeHealth
from speaker.decide.plan import Change, decide
from speaker.decide.steering_facts import SteeringFacts
from speaker.decide.world import TrafficPolicy
from speaker.steering.forwarding.lap.ips import History, IpHistories, routing_of
from tests.support.builders_speaker import VIP, a_pool, a_service, a_world

SERVICE = a_service(ready_on="a b c", allocated_from="default")
LOCAL = replace(SERVICE, policy=TrafficPolicy.LOCAL)
FIRST, SECOND, THIRD = decide(SERVICE, a_world("a b c", SERVICE)).ranking
BGP = Config(
    {"default": a_pool()},
    peers=(Peer("tor", 64512, 64513, address=VIP + 1),),
    bgp_advertisements=(BgpAdvertisement("all", frozenset({"default"})),),
)


class Speaker:
    def __init__(self, me, config=None):
        self.me = me
        self.config = config
        self.decisions = {}
        self.ips = IpHistories(a_world(me=me))

    def elect(self, *members, services=(SERVICE,), is_starting=False):
        """Decide about all Services, and return the IPs that have moved."""
        world = a_world("a b c", *services, me=self.me, members=" ".join(members or "abc"), config=self.config)
        before = self.decisions
        self.decisions = {service.key: decide(service, world) for service in services}
        keys = list(before | self.decisions)
        changes = [Change(key, before.get(key), self.decisions.get(key)) for key in keys]
        self.ips.follow(world, keys, changes, is_starting=is_starting)
        return list(self.ips.take_moved())

    def share(self, *nodes, **options):
        shares = {VIP: Shares(dict.fromkeys(nodes, 1), **options)} if nodes else {}
        self.ips.follow_shares(shares, [VIP])
        return list(self.ips.take_moved())

    @property
    def history(self):
        return self.ips.by_ip[VIP]


def elected(me):
    speaker = Speaker(me)
    speaker.elect()
    return speaker


def test_the_rules_name_the_owner_before_its_ip_moves_here_and_do_not_change_with_the_move():
    speaker = elected(SECOND)
    version = speaker.ips.version
    assert speaker.history == History((FIRST,))
    assert speaker.ips.served_here(VIP) == NONE
    assert speaker.elect(SECOND, THIRD) == [VIP]
    assert speaker.ips.version == version
    assert speaker.ips.served_here(VIP) == ALL


def test_a_move_between_other_nodes_changes_the_node_to_ask_first():
    speaker = elected(THIRD)
    version = speaker.ips.version
    assert speaker.elect(SECOND, THIRD) == [VIP]
    assert speaker.history == History((SECOND,))
    assert speaker.ips.version > version


def test_neither_a_new_ip_nor_a_repeated_election_is_a_move():
    speaker = Speaker(FIRST)
    assert speaker.elect() == []
    assert speaker.elect(FIRST, SECOND) == []
    assert speaker.history == History()


def test_a_starting_owner_asks_the_runner_up_first():
    speaker = Speaker(FIRST)
    speaker.elect(is_starting=True)
    assert speaker.history == History((SECOND,))


def test_an_ip_keeps_its_history_while_nobody_announces_it():
    speaker = elected(SECOND)
    assert speaker.elect(services=[replace(SERVICE, ready=False)]) == []
    assert speaker.elect(SECOND, THIRD) == [VIP]
    assert speaker.history == History((FIRST,))


def test_an_ip_is_forgotten_with_its_last_service():
    speaker = Speaker(SECOND)
    speaker.elect(services=[SERVICE, a_service("mail")])
    speaker.elect(services=[SERVICE])
    assert speaker.history == History((FIRST,))
    version = speaker.ips.version
    speaker.elect(services=[])
    assert speaker.ips.version > version
    assert speaker.share("a", "b") == []
    speaker.ips.claimed(VIP, THIRD)
    assert speaker.ips.by_ip == {}
    assert speaker.elect(SECOND, THIRD) == []


def test_a_node_that_has_claimed_an_ip_is_asked_first_unless_there_are_shares():
    speaker = elected(FIRST)
    speaker.ips.claimed(VIP, THIRD)
    assert speaker.history == History((THIRD,))
    speaker.share("a", "b", "c")
    shared = speaker.history
    speaker.ips.claimed(VIP, SECOND)
    assert speaker.history == shared


def test_shares_begin_with_the_owner_as_the_previous_node_of_the_buckets_that_it_loses():
    speaker = elected(THIRD)
    assert speaker.share(FIRST, THIRD, by_client=True) == [VIP]
    history = speaker.history
    assert set(history.previous) == {FIRST}
    assert history.by_client
    assert speaker.ips.served_here(VIP) == Shares({FIRST: 1, THIRD: 1}).assignment[THIRD]
    assert speaker.share(FIRST, THIRD, by_client=True) == []


def test_a_bucket_remembers_its_last_other_server():
    speaker = elected(FIRST)
    speaker.share(FIRST, SECOND)
    before = speaker.history.servers
    speaker.share(FIRST, THIRD)
    speaker.share(FIRST, THIRD, by_client=True)
    assert [node == SECOND for node in speaker.history.previous] == [node == SECOND for node in before]
    assert FIRST not in speaker.history.previous


def test_an_election_does_not_end_the_shares():
    speaker = elected(THIRD)
    speaker.share("a", "b", "c")
    shared = speaker.history
    speaker.elect(SECOND, THIRD)
    assert speaker.history == shared


def test_a_share_stays_with_its_last_server_until_kube_proxy_is_ready():
    speaker = elected(FIRST)
    speaker.share(SECOND)
    speaker.share(FIRST, SECOND, waiting=True)
    assert speaker.history.servers == (SECOND,) * BUCKETS
    speaker.share(FIRST, SECOND)
    assert set(speaker.history.servers) == {FIRST, SECOND}


def test_a_waiting_share_stays_with_its_last_server_even_if_the_shares_have_lapsed_meanwhile():
    speaker = elected(FIRST)
    speaker.share(SECOND)
    speaker.share()
    speaker.share(FIRST, SECOND, waiting=True)
    assert speaker.history.servers == (SECOND,) * BUCKETS


def test_when_shares_end_the_owner_asks_each_buckets_server_first_and_the_others_the_owner():
    owner = elected(FIRST)
    other = elected(SECOND)
    for speaker in (owner, other):
        speaker.share("a", "b", "c")
    servers = owner.history.servers
    assert owner.share() == other.share() == [VIP]
    assert owner.history == History(servers)
    assert other.history == History((FIRST,))


@pytest.mark.parametrize(
    ("service", "change", "moves"),
    [
        (SERVICE, {}, False),
        (SERVICE, {"ready_nodes": {"a": 1}}, False),
        (SERVICE, {"ready": False}, True),
        (SERVICE, {"labels": {"advertised": "no"}}, True),
        (LOCAL, {"ready_nodes": {"a": 1}}, True),
        (LOCAL, {"weights": {"a": 2}}, True),
        (LOCAL, {"terminating_nodes": frozenset("a")}, True),
        (replace(LOCAL, allocated_from="layer2"), {"ready_nodes": {"a": 1}}, False),
    ],
)
def test_a_bgp_ip_moves_only_with_a_change_that_can_alter_its_routes(service, change, moves):
    speaker = Speaker("a", BGP)
    assert speaker.elect(services=[service]) == []
    assert speaker.elect(services=[replace(service, **change)]) == [VIP] * moves
    assert speaker.history == History()


@pytest.mark.parametrize(("ready_on", "served"), [("a", ALL), ("b", NONE)])
def test_a_node_serves_a_bgp_ip_while_it_advertises_it(ready_on, served):
    speaker = Speaker("a", BGP)
    speaker.elect(services=[replace(LOCAL, ready_nodes={ready_on: 1})])
    assert speaker.ips.served_here(VIP) == served


def test_a_node_whose_pods_all_terminate_drains_although_it_still_advertises():
    speaker = Speaker("a", BGP)
    speaker.elect(services=[replace(LOCAL, terminating_nodes=frozenset("abc"))])
    assert speaker.ips.served_here(VIP) == NONE


def test_only_the_ips_of_advertised_pools_are_routed():
    speaker = Speaker("a", BGP)
    speaker.elect(services=[SERVICE, a_service("lan", "198.51.100.1", allocated_from="layer2")])
    assert speaker.ips.routed() == [VIP]
    assert elected("a").ips.routed() == []


def test_a_nodes_sessions_change_the_routing_but_its_drain_does_not():
    def routing(**report):
        return routing_of(replace(a_world(config=BGP).cluster, health={"b": NodeHealth(**report)}))

    assert routing(bgp=True) != routing()
    assert routing(steering_facts=SteeringFacts(drains=True)) == routing()
