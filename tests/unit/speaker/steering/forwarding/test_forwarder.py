"""The decisions of traffic steering that pass packets on. tests/simulation/test_steering.py has whole speakers."""

from __future__ import annotations

from collections import Counter
from ipaddress import ip_address, ip_interface, ip_network

import msgspec
import pytest
from msgspec.structs import replace

from metallb_py.kernel.netfilter import flows, ruleset
from metallb_py.kernel.netfilter.flows import Flow, Frontend
from speaker.decide.buckets import ALL, NONE, BucketSet
from speaker.decide.direct_return import Shares
from speaker.decide.health import UNRELIABLE_LINK, Check, Fault, NodeHealth, Steers
from speaker.decide.peer_table import PeerEvent
from speaker.decide.plan import Plan, decide
from speaker.decide.time_limits import FORWARD_TO_LOST_S, PATIENCE_S, RULES_LEASE_S
from speaker.decide.world import Link, TrafficPolicy
from speaker.decide.world import Node as KubernetesNode
from speaker.gossip.ring_messages import RingAnswer, RingQuery
from speaker.gossip_decoder import decode
from speaker.layer2 import arrival
from speaker.steering.avoidance import avoid_rules
from speaker.steering.forwarding.machine.announcement_delays import MAX_DELAY_S
from speaker.steering.forwarding.machine.forwarder import NEXT_BATCH_S, Forwarder
from speaker.steering.forwarding.machine.review import IPS_PER_STEP
from speaker.steering.forwarding.model import next_hops, startup
from speaker.steering.forwarding.model.differences import changed_ips
from speaker.steering.forwarding.model.draining import DIRECT_RETURN_IDLE_S, IDLE_S, POLL_INTERVAL_S, UPDATE_GRACE_S
from speaker.steering.forwarding.model.loader_requests import ConnectionsCounted, ConnectionsFound, RulesFound, RulesLoaded
from speaker.steering.forwarding.model.next_hops import NextHops, RingHop, RingLayout
from speaker.steering.forwarding.model.pending_queries import PendingQueries
from speaker.steering.forwarding.model.ring_map import RING_MAX
from speaker.steering.forwarding.model.rings import Rings
from speaker.steering.forwarding.model.startup import ForwardingPhase
from speaker.steering.forwarding.model.tunnel import TunnelEnd, TunnelState, mac_of
from speaker.steering.forwarding.ring_state.frozen_shares import FrozenShares
from speaker.steering.forwarding.ring_state.placement import Placement
from speaker.steering.forwarding.routing.move_readiness import MoveReadiness
from speaker.steering.forwarding.routing.ring_order import compute_next_hops
from speaker.steering.forwarding.rules import connection_sets, forward_rules, next_hop_rules
from speaker.steering.forwarding.rules.families import FAMILIES
from tests.support.builders_speaker import ETH0, ETH1, MAC, VIP, a_service, a_world
from tests.unit.speaker.peers import a_table

SERVICE = a_service(ready_on="a b c")
FIRST, SECOND, THIRD = decide(SERVICE, a_world("a b c", SERVICE)).ranking
IPS = {node: ip_address(f"192.0.2.{n}") for n, node in enumerate((FIRST, SECOND, THIRD), 1)}
HOPS = {node: mac_of(KubernetesNode(node)) for node in IPS}
LINK = Link(1, ETH0, MAC, subnets=(ip_network("192.0.2.0/24"),))
ONE = BucketSet(1)
FLOW = Flow("tcp", "ESTABLISHED", ip_address("203.0.113.1"), 40_001, VIP, 80)


class Node:
    """One speaker's forwarder, whose rules load at once."""

    def __init__(self, me: str, *, inherited=(), connections=(), service=SERVICE) -> None:
        self.me, self.service, self.now, self.plan = me, service, 0.0, Plan()
        self.health = {node: NodeHealth(addresses=(ip_interface(f"{ip}/24"),), steers=Steers.READY) for node, ip in IPS.items()}
        self._hosts = a_table(members=IPS.keys() - {me})
        self.outbox = []
        self.purged = []
        self.forwarder = Forwarder(a_world(me=me), self.plan, self._hosts)
        self.forwarder.follow_tunnel(TunnelState(open_to=frozenset(IPS) - {me}), self.now)
        self.forwarder.advance(startup.PhaseEvent.CAN_FORWARD, self.now)
        self.kernel_reports(RulesFound(frozenset(inherited)))
        if connections is not None:
            self.kernel_reports(ConnectionsFound(frozenset(connections)))

    @property
    def hosts(self):
        return self._hosts

    @hosts.setter
    def hosts(self, table) -> None:
        """The forwarder keeps its table, so that one gets the new content."""
        vars(self._hosts).update(vars(table))

    @property
    def loaded(self):
        return self.forwarder.state.loaded.in_effect

    def kernel_reports(self, result, handing_over=()) -> None:
        self.forwarder.state.planned_moves = handing_over
        self.forwarder.follow_kernel(result, self.now)

    def elect(self, *candidates: str, shares=None, sharers=(), nodes=None, complete=True) -> None:
        world = a_world("a b c", self.service, *sharers, me=self.me, members=" ".join(candidates), links=(LINK,), node=nodes)
        world = replace(world, cluster=replace(world.cluster, health=dict(self.health)))
        before, after = self.plan.decisions.get(self.service.key), decide(self.service, world)
        self.plan.adopt(after)
        self.world = world
        self.hosts.follow_cluster(world.cluster)
        self.forwarder.moves.decided(world, [(after.service, before, after)], shares or {}, self.now)
        if complete:
            self.forwarder.advance(startup.PhaseEvent.PLAN_COMPLETE, self.now)

    def order(self, seconds: float = 0):
        """Take a step, but load no rules."""
        self.now += seconds
        order = self.forwarder.step(self.now, cut_off=self.hosts.is_alone())
        self.outbox += self.forwarder.take_outbox()
        self.purged += order.to_purge
        return order

    def step(self, seconds: float = 0) -> list[NextHops]:
        policies = self.order(seconds).policies
        if policies is not None and (policies != self.loaded or self.forwarder.state.phase is ForwardingPhase.TAKING_OVER):
            self.kernel_reports(RulesLoaded(policies, policies))
            self.order()
        return [route for policy in self.loaded.values() for route in policy.all_next_hops]

    def hears(self, message: RingQuery | RingAnswer) -> list:
        self.forwarder.received(decode(msgspec.json.encode(message)), self.now)
        self.outbox[:] = self.forwarder.take_outbox()
        return self.outbox


def udp_service(name: str, ready_on: str, *ports: int):
    return replace(a_service(name, policy=TrafficPolicy.LOCAL, ready_on=ready_on), udp_ports=ports)


def udp_next(node: Node, port: int):
    """Return where a node passes the datagrams of unknown flows to this port."""
    (route,) = node.step()
    following = next((step.next for ports, step in route.by_ports if port in ports), route.udp.next)
    return following if node.loaded[VIP].udp else None


def after_a_move(me: str = SECOND, **options) -> Node:
    node = Node(me, **options)
    node.elect(*IPS)
    node.step(MAX_DELAY_S)
    node.step(2 * IDLE_S)
    node.elect(SECOND, THIRD)
    if me == SECOND:
        node.hears(RingAnswer(FIRST, {}, {str(VIP): f"{ALL.mask:x}"}))
    return node


def test_an_ip_is_held_until_its_rules_are_loaded_but_not_for_ever() -> None:
    node = after_a_move()
    node.order()
    assert node.forwarder.state.announcement_delays.until == {VIP: node.now + MAX_DELAY_S}
    assert (node.step(), node.forwarder.state.announcement_delays.until) == (
        [NextHops(ALL, None, RingHop(HOPS[FIRST], 2), RingHop(HOPS[FIRST], 2))],
        {},
    )
    stuck = after_a_move()
    stuck.order(MAX_DELAY_S)
    assert not stuck.forwarder.state.announcement_delays.until


def test_an_ip_that_comes_from_metallb_waits_for_its_rules_but_for_no_answer() -> None:
    node = Node(FIRST)
    node.health = {}
    node.elect(*IPS, nodes={name: KubernetesNode(name, addresses=(ip,)) for name, ip in IPS.items()})
    (next_hops_of_ip,) = node.step()
    assert next_hops_of_ip.tcp.next == HOPS[SECOND]
    assert not node.forwarder.state.announcement_delays.until


@pytest.mark.parametrize("failed", [False, True])
def test_a_failover_does_not_wait_for_a_policy_that_changed_while_its_rules_were_loading(*, failed: bool) -> None:
    node = Node(SECOND)
    node.elect(*IPS)
    node.hosts = a_table(members={THIRD} if failed else {FIRST, THIRD})
    node.elect(SECOND, THIRD)
    node.hears(RingAnswer(FIRST, {}, {str(VIP): f"{ALL.mask:x}"}))
    node.order()
    loading = node.forwarder.state.policies
    node.hears(RingAnswer(THIRD, {}, {str(VIP): f"{ALL.mask:x}"}))
    node.order()
    assert node.forwarder.state.policies != loading
    assert VIP in node.forwarder.state.announcement_delays.until
    node.kernel_reports(RulesLoaded(loading, loading))
    node.order()
    assert (VIP in node.forwarder.state.announcement_delays.until) != failed


def test_a_node_that_never_had_the_ip_makes_no_rules_and_sleeps() -> None:
    node = after_a_move(THIRD)
    assert (node.step(), node.forwarder.wake_at(node.now), node.outbox) == ([], None, [])


ALL_BUCKETS = {str(VIP): f"{ALL.mask:x}"}
NO_BUCKETS = {str(VIP): "0"}


@pytest.mark.parametrize("draining", [None, SECOND, THIRD])
def test_a_starting_speaker_asks_all_speakers_and_passes_packets_to_those_with_connections(draining) -> None:
    node = Node(FIRST)
    node.elect(*IPS)
    survey = RingQuery(FIRST, (str(VIP),), joining=True, survey=True)
    assert node.step() == []
    assert dict(node.outbox) == {SECOND: survey, THIRD: survey}
    for other in (SECOND, THIRD):
        assert VIP in node.forwarder.state.announcement_delays.until
        node.hears(RingAnswer(other, {}, ALL_BUCKETS if other == draining else NO_BUCKETS))
        passing = node.step()
    assert [route.tcp.next for route in passing] == ([HOPS[draining]] if draining else [])
    assert not node.forwarder.state.announcement_delays.until


def test_a_speaker_that_does_not_answer_the_survey_gets_no_packets() -> None:
    node = Node(FIRST, inherited={VIP, HOPS[THIRD]})
    node.elect(*IPS)
    node.hears(RingAnswer(THIRD, {}, ALL_BUCKETS))
    assert [(route.tcp.next, route.tcp.size) for route in node.step(PATIENCE_S)] == [(HOPS[THIRD], 2)]


def test_inherited_rules_stay_while_a_node_that_they_lead_to_is_stalled() -> None:
    node = Node(FIRST, inherited={VIP, HOPS[THIRD]})
    node.elect(*IPS)
    node.hears(RingAnswer(SECOND, {}, NO_BUCKETS))
    node.step(UPDATE_GRACE_S - 1)
    assert node.forwarder.state.policies is None
    node.step(1)
    assert node.forwarder.state.policies == {}


def test_a_runner_up_without_steering_gets_packets_until_another_node_is_known_to_drain() -> None:
    node = Node(FIRST)
    node.health[SECOND] = replace(node.health[SECOND], steers=Steers.NO)
    node.elect(*IPS)
    assert [route.tcp.next for route in node.step(PATIENCE_S)] == [HOPS[SECOND]]
    node.hears(RingAnswer(THIRD, {}, ALL_BUCKETS))
    assert [(route.tcp.next, route.tcp.size) for route in node.step()] == [(HOPS[THIRD], 2)]


@pytest.mark.parametrize(("connections", "survey", "buckets"), [({VIP}, False, ALL), ((), False, NONE), ({VIP}, True, NONE)])
def test_a_starting_speaker_reads_conntrack_before_it_denies_connections(connections, survey, buckets) -> None:
    """In a survey they do not count, because those of the node's own Pods would put every node into the ring."""
    node = Node(FIRST, connections=None)
    node.elect(SECOND, THIRD)
    assert list(node.order().to_look_up) == [VIP]
    outbox = node.hears(RingQuery(SECOND, (str(VIP),), joining=True, survey=survey))
    assert bool(outbox) == survey
    node.kernel_reports(ConnectionsFound(frozenset(connections)))
    node.step()
    assert node.order().to_look_up is None
    node.step(POLL_INTERVAL_S)
    assert reports(outbox) == [(SECOND, buckets)]


def reports(outbox: list) -> list[tuple[str, BucketSet]]:
    """Return the recipient and the buckets of each answer about VIP."""
    return [
        (to, message.buckets_by_ip[VIP])
        for to, message in outbox
        if isinstance(message, RingAnswer) and VIP in message.buckets_by_ip
    ]


def test_a_node_reports_connections_from_before_its_start_only_once_its_rules_lead_round_the_ring() -> None:
    node = after_a_move(THIRD, connections={VIP})
    question = RingQuery(THIRD, (str(VIP),), joining=True)
    outbox = node.hears(RingQuery(SECOND, (str(VIP),), joining=True))
    node.step()
    assert (SECOND, question) in outbox
    assert reports(outbox) == []

    node.hears(RingAnswer(SECOND, {}, ALL_BUCKETS, others=(FIRST,)))
    node.step()
    assert outbox == [(FIRST, question)]

    node.hears(RingAnswer(FIRST, {}, ALL_BUCKETS))
    node.order()
    assert reports(outbox) == [], "the rules are not loaded yet"

    (route,) = node.step()
    assert route.tcp.size == 3
    assert reports(outbox) == [(SECOND, ALL)]


def test_a_speaker_that_was_off_reads_conntrack_again_before_it_denies_connections() -> None:
    node = after_a_move(FIRST)
    node.forwarder.advance(startup.PhaseEvent.CANNOT_FORWARD, node.now)
    assert (node.forwarder.state.phase, node.step()) == (ForwardingPhase.OFF, [])
    node.forwarder.advance(startup.PhaseEvent.CAN_FORWARD, node.now)
    outbox = node.hears(RingQuery(SECOND, (str(VIP),)))
    assert list(node.order().to_look_up) == [VIP]
    node.kernel_reports(ConnectionsFound(frozenset({VIP})))
    node.step()
    node.step(POLL_INTERVAL_S)
    assert reports(outbox) == [(SECOND, ALL)]


@pytest.mark.parametrize("by_client", [False, True])
@pytest.mark.parametrize("connections", [(), (VIP,)])
def test_a_starting_speaker_drains_an_ip_with_shares_only_if_it_has_connections(connections, by_client) -> None:
    node = Node(THIRD, connections=connections)
    shares = {VIP: Shares(dict.fromkeys(IPS, 1), by_client=by_client)}
    node.elect(*IPS, shares=shares, complete=False)
    node.step()
    node.elect(*IPS, shares=shares)
    node.step(PATIENCE_S)
    assert bool(node.order().to_count) == bool(connections)


def test_an_empty_node_that_enters_more_rings_counts_again_before_it_leaves() -> None:
    rings = Rings(FIRST, {SECOND: ALL})
    rings.add(FIRST, ONE, now=0)
    assert rings.record_count(Counter(), began=10, now=10, still_announces=False)
    rings.add(FIRST, ALL, now=13)
    rings.record_count(Counter(), began=12, now=14, still_announces=False)
    assert rings.buckets_to_report() == ALL


def test_the_next_owner_learns_of_a_draining_node_that_has_no_speaker() -> None:
    last_owner = after_a_move()
    last_owner.hosts = a_table(members={THIRD}, answering={FIRST})
    last_owner.step()
    ((_, answer),) = last_owner.hears(RingQuery(THIRD, (str(VIP),), joining=True))
    next_owner = after_a_move(THIRD)
    next_owner.hosts = a_table(members={SECOND}, answering={FIRST})
    next_owner.elect(THIRD)
    next_owner.hears(answer)
    next_owner.step()
    assert next_owner.forwarder.state.placement.rings[VIP].drains.keys() == {FIRST, SECOND}


def test_a_query_that_overtakes_the_join_of_its_sender_is_answered_once_after_it() -> None:
    node = Node(SECOND)
    node.hosts = a_table(members={THIRD})
    node.elect(SECOND, THIRD)
    node.step(MAX_DELAY_S)
    answers = node.hears(RingQuery(FIRST, (str(VIP),), joining=True))
    node.step()
    assert answers == []
    node.hosts = a_table(members={FIRST, THIRD})
    node.step()
    assert [(to, one.buckets_by_ip) for to, one in answers] == [(FIRST, {VIP: ALL})]


@pytest.mark.parametrize("inherited", [(), {VIP}])
def test_a_starting_speaker_answers_only_when_it_has_a_plan_and_its_own_rules(inherited) -> None:
    node = Node(FIRST, inherited=inherited)
    outbox = node.hears(RingQuery(SECOND, (str(VIP),), joining=True))

    def answers() -> list:
        node.order(PATIENCE_S)  # The survey ends.
        node.order()
        return [(to, one.buckets_by_ip) for to, one in outbox if isinstance(one, RingAnswer)]

    assert answers() == []
    node.elect(*IPS)
    if inherited:
        node.hears(RingAnswer(SECOND, {}, NO_BUCKETS))
        assert answers() == []
        node.step()
    assert answers() == [(SECOND, {VIP: ALL})]


def test_a_speaker_takes_over_the_rules_of_its_predecessor() -> None:
    node = Node(SECOND, inherited={VIP, HOPS[FIRST]})
    node.elect(SECOND, THIRD)
    node.step()
    assert (FIRST, RingQuery(SECOND, (str(VIP),), joining=True)) in node.outbox
    node.hears(RingAnswer(THIRD, {}, NO_BUCKETS))
    node.order(0.1)
    assert node.forwarder.state.policies is None
    node.hears(RingAnswer(FIRST, {str(VIP): 3}, {str(VIP): f"{ALL.mask:x}"}))
    assert (node.step(), node.forwarder.state.review.forwarded) == (
        [NextHops(ALL, None, RingHop(HOPS[FIRST], 2), RingHop(HOPS[FIRST], 2))],
        {VIP: {FIRST: 3}},
    )


@pytest.mark.parametrize(
    ("hosts", "fault", "lasts_s"),
    [
        (a_table(members={THIRD}), None, FORWARD_TO_LOST_S),
        (a_table(members={THIRD}, answering={FIRST}), None, IDLE_S),
        (a_table(silent={FIRST, THIRD}), None, IDLE_S),
        (None, Fault(Check.NOT_FORWARDING), FORWARD_TO_LOST_S),
        (None, Fault(Check.NO_CARRIER, "192.0.2.0/24"), FORWARD_TO_LOST_S),
        (None, Fault(Check.NO_CARRIER, "198.51.100.0/24"), IDLE_S),
        (None, Fault(Check.NO_CARRIER, recovering=True), IDLE_S),
    ],
)
def test_packets_go_to_a_previous_owner_until_it_is_lost_or_broken_for_this_ip(hosts, fault, lasts_s: float) -> None:
    node = after_a_move()
    node.hosts, node.health[FIRST] = hosts or node.hosts, replace(node.health[FIRST], faults=(fault,) if fault else ())
    node.elect(SECOND, THIRD)
    node.step()
    udp_lasts_s = lasts_s if hosts is None else min(lasts_s, RULES_LEASE_S)  # Its rules expire without a speaker.
    assert node.step(udp_lasts_s - 0.1)
    assert node.loaded[VIP].udp
    assert node.step(lasts_s - udp_lasts_s)
    assert node.loaded[VIP].udp == (udp_lasts_s == lasts_s)
    assert node.forwarder.wake_at(node.now) <= node.now + POLL_INTERVAL_S
    assert not node.step(0.2)


def test_a_previous_owner_reports_its_connections_and_leaves_when_it_has_none_and_no_longer_answers_arp() -> None:
    node = after_a_move(FIRST)
    assert node.step() == [NextHops(ALL, None, RingHop(None, 1), RingHop(None, 1))], "the new owner may have no rules yet"
    node.hears(RingQuery(SECOND, (str(VIP),)))
    assert node.step() == [NextHops(ALL, HOPS[SECOND], RingHop(HOPS[SECOND], 2), RingHop(HOPS[SECOND], 2))]
    node.kernel_reports(ConnectionsCounted({ip: Counter([1]) for ip in node.forwarder.to_count()}, node.now))
    answer = (SECOND, RingAnswer(FIRST, {str(VIP): 1}, {str(VIP): f"{ALL.mask:x}"}))
    assert node.hears(RingQuery(SECOND)) == [answer]
    node.outbox.clear()
    node.step(POLL_INTERVAL_S)
    assert node.outbox == [answer]
    for handing_over, buckets, passes in (
        ({VIP}, ALL, True),
        ((), NONE, True),
        ((), NONE, False),
    ):  # It says so before its rules go.
        node.kernel_reports(ConnectionsCounted({VIP: Counter()}, node.now), handing_over)
        assert bool(node.step(POLL_INTERVAL_S)) == passes
        assert node.hears(RingQuery(SECOND, (str(VIP),)))[0][1].buckets_by_ip == {VIP: buckets}


@pytest.mark.parametrize(
    ("steers", "ready_on", "udp"), [(Steers.READY, "a b c", True), (Steers.NO, "a b c", False), (Steers.READY, SECOND, False)]
)
def test_udp_goes_only_to_a_node_that_returns_new_flows_and_has_an_endpoint(
    steers: Steers, ready_on: str, *, udp: bool
) -> None:
    node = after_a_move()
    node.service = udp_service("web", ready_on, 51820)
    node.health[FIRST] = replace(node.health[FIRST], steers=steers)
    node.elect(SECOND, THIRD)
    node.step()
    assert node.loaded[VIP].udp == udp
    assert node.loaded[VIP].returning == (steers is Steers.READY)


@pytest.mark.parametrize("other_ports", [(), (443,)], ids=["TCP sharer", "UDP sharer"])
def test_udp_flows_stay_when_a_sharer_loses_its_pod(other_ports) -> None:
    node = after_a_move(service=udp_service("vpn", "a b c", 51820))
    node.elect(*IPS, sharers=[udp_service("ingress", SECOND, *other_ports)])
    assert udp_next(node, 51820) == HOPS[FIRST]
    assert not any(udp_next(node, port) for port in other_ports)


@pytest.mark.parametrize(
    ("hosts", "dns_next"),
    [
        pytest.param(a_table(members={FIRST, THIRD}), HOPS[FIRST], id="planned move"),
        pytest.param(a_table(members={FIRST, THIRD}, silent={FIRST}), None, id="suspected"),
        pytest.param(a_table(members={THIRD}), None, id="lost"),
        pytest.param(a_table(members={THIRD}, answering={FIRST}), None, id="shutting down"),
    ],
)
def test_only_dns_skips_a_node_that_may_be_down(hosts, dns_next) -> None:
    node = after_a_move(service=udp_service("both", "a b c", 53, 51820))
    node.hosts = hosts
    assert (udp_next(node, 53), udp_next(node, 51820)) == (dns_next, HOPS[FIRST])


def test_udp_skips_a_node_with_an_unreliable_link_until_it_reports_a_good_one() -> None:
    node = after_a_move(service=udp_service("vpn", "a b c", 51820))
    healthy = node.health[FIRST]
    node.health[FIRST] = replace(healthy, faults=(UNRELIABLE_LINK,))
    node.elect(SECOND, THIRD)
    assert udp_next(node, 51820) is None

    node.hosts = a_table(members={THIRD})
    del node.health[FIRST]
    node.elect(SECOND, THIRD)
    assert udp_next(node, 51820) is None

    node.hosts = a_table(members={FIRST, THIRD})
    node.health[FIRST] = healthy
    node.elect(SECOND, THIRD)
    assert udp_next(node, 51820) == HOPS[FIRST]


@pytest.mark.parametrize("state", ["draining", "maintenance"])
def test_udp_skips_a_node_whose_speaker_stops_in_planned_work(state: str) -> None:
    node = after_a_move(service=udp_service("vpn", "a b c", 51820))
    nodes = {FIRST: replace(a_world().cluster.nodes[FIRST], excluded=True, **{state: True})}
    node.elect(*IPS, nodes=nodes)
    assert udp_next(node, 51820) == HOPS[FIRST]
    for event in (PeerEvent.LEFT, PeerEvent.WATCH_BEGAN, PeerEvent.PROBE_ANSWERED):
        node.hosts.handle(FIRST, event, node.now)
    node.elect(SECOND, THIRD, nodes=nodes)
    assert udp_next(node, 51820) is None


def test_a_runner_up_that_does_not_answer_gets_no_packets_while_another_node_drains() -> None:
    node = after_a_move()
    assert node.order().fresh == {VIP: ALL}
    node.forwarder.partitions.announcing([VIP], node.now, cut_off=False)
    node.step(POLL_INTERVAL_S)
    assert (node.forwarder.state.placement.rings[VIP].drains.keys(), node.loaded[VIP].udp) == ({FIRST}, True)


@pytest.mark.parametrize(
    "hosts",
    [
        pytest.param(a_table(unclear={FIRST, THIRD}), id="switch reboot"),
        pytest.param(a_table(members={FIRST}, answering={THIRD}), id="not rejoined yet"),
    ],
)
def test_a_runner_up_that_cannot_be_asked_gets_no_packets_while_another_node_drains(hosts) -> None:
    node = after_a_move()
    to_previous_owner = node.step()
    node.hosts = hosts
    node.forwarder.partitions.announcing([VIP], node.now, cut_off=False)
    assert node.step() == to_previous_owner


def test_a_node_that_is_cut_off_passes_packets_to_the_runner_up_if_no_node_drains() -> None:
    node = after_a_move()
    node.hears(RingAnswer(FIRST, {}, {str(VIP): "0"}))
    node.hosts = a_table(unclear={THIRD})
    assert [route.tcp.next for route in node.step()] == [HOPS[THIRD]]


def test_a_node_that_is_cut_off_passes_packets_only_to_the_runner_up_although_it_lost_that_one_first() -> None:
    node = Node(FIRST)
    node.elect(*IPS)
    node.step(MAX_DELAY_S)
    node.step(2 * IDLE_S)
    node.hosts = a_table(members={THIRD}, unclear={SECOND, THIRD})
    node.elect(FIRST, THIRD)
    assert [set(route.hops) for route in node.step()] == [{HOPS[SECOND]}]


def test_a_presumed_owner_that_wins_the_ip_gets_no_packets_before_it_has_rules() -> None:
    node = after_a_move()
    node.hears(RingAnswer(FIRST, {}, NO_BUCKETS))
    node.forwarder.partitions.claimed(VIP, FIRST, node.now)
    node.elect(*IPS)
    assert [route.hops for route in node.step()] == [[]]
    node.hears(RingQuery(FIRST, (str(VIP),)))
    assert [route.server for route in node.step()] == [HOPS[FIRST]]


def test_a_node_that_returns_unhealthy_goes_on_passing_packets_to_its_replacement() -> None:
    node = after_a_move()
    node.hears(RingAnswer(FIRST, {}, NO_BUCKETS))
    node.hosts = a_table(unclear={THIRD})
    node.step()
    node.hosts = a_table(members={THIRD})
    node.health[SECOND] = replace(node.health[SECOND], faults=(UNRELIABLE_LINK,))
    node.elect(SECOND, THIRD)
    assert [route.server for route in node.step()] == [HOPS[THIRD]]


def test_shares_come_and_go_through_draining_and_a_deleted_service_leaves_nothing() -> None:
    node = after_a_move()
    node.hears(RingAnswer(FIRST, {}, {str(VIP): "0"}))
    shares = Shares({SECOND: 1, THIRD: 1})
    node.elect(SECOND, THIRD, shares={VIP: shares})
    assert node.step() == [NextHops(shares.assignment[THIRD], HOPS[THIRD], RingHop(None, 1), RingHop(None, 1))]
    node.elect(SECOND, THIRD)
    assert node.step() == [NextHops(shares.assignment[THIRD], None, RingHop(HOPS[THIRD], 2), RingHop(HOPS[THIRD], 2))]
    gone = [(SERVICE.key, node.plan.decisions[SERVICE.key], None)]
    node.forwarder.moves.decided(a_world(me=SECOND), gone, {}, node.now)
    assert not node.step()


def test_deleting_one_of_two_services_on_an_ip_changes_nothing_for_the_other() -> None:
    node, other = after_a_move(), a_service("other", ready_on="a b c")
    both = a_world("a b c", SERVICE, other, me=SECOND, members=f"{SECOND} {THIRD}", links=(LINK,))
    alone = a_world("a b c", SERVICE, me=SECOND, members=f"{SECOND} {THIRD}", links=(LINK,))
    # Without their health reports, the other speakers would count as MetalLB's, which are not queried.
    both = replace(both, cluster=node.world.cluster)
    alone = replace(alone, cluster=node.world.cluster)
    decision = decide(other, both)
    node.forwarder.moves.decided(both, [(other.key, None, decision)], {}, node.now)
    node.forwarder.moves.decided(alone, [(other.key, decision, None)], {}, node.now)
    node.step()
    assert node.loaded[VIP].udp
    node.forwarder.partitions.announcing([VIP], node.now, cut_off=False)
    assert THIRD in node.forwarder.state.queries.awaited, "it would have been the interim owner"


def test_a_share_goes_back_to_its_last_server_until_kube_proxy_is_ready() -> None:
    node, shares = after_a_move(THIRD), Shares(dict.fromkeys(IPS, 1), waiting=True)
    node.elect(SECOND, THIRD, shares={VIP: shares})
    own = shares.assignment[THIRD]
    assert [one.server for one in node.step() if one.buckets & own] == [HOPS[SECOND]]
    node.elect(SECOND, THIRD, shares={VIP: replace(shares, waiting=False)})
    assert NextHops(own, None, RingHop(HOPS[SECOND], 2), RingHop(HOPS[SECOND], 2)) in node.step(POLL_INTERVAL_S)


def test_a_restarted_speaker_keeps_its_share_while_it_asks_kube_proxy() -> None:
    node, shares = Node(THIRD, inherited={VIP}), Shares(dict.fromkeys(IPS, 1), waiting=True)
    node.elect(*IPS, shares={VIP: shares})
    passed_on = {route.server: route.buckets for route in node.step(PATIENCE_S) if route.server}
    assert passed_on == {HOPS[other]: shares.assignment[other] for other in (FIRST, SECOND)}


def test_a_server_that_is_new_to_some_rings_still_gets_the_packets_of_the_others() -> None:
    rings = Rings(FIRST, {FIRST: ALL})
    rings.add(SECOND, ONE, now=0)
    rings.assign({SECOND: ALL}, now=0)
    found = compute_next_hops(FIRST, RingLayout(tuple(rings.map.buckets_by_ring.items()), rings.joining), HOPS.get)
    assert {one.buckets: one.server for one in found} == {ONE: HOPS[SECOND], ALL - ONE: None}


@pytest.mark.parametrize(("seconds_early", "is_in_lap"), [(0.1, True), (POLL_INTERVAL_S, False)])
def test_a_server_may_report_its_rules_just_before_this_node_sees_the_move(seconds_early, is_in_lap) -> None:
    node = Node(FIRST)
    node.elect(*IPS, shares={VIP: Shares({FIRST: 1, THIRD: 1})})
    node.step(PATIENCE_S)
    shares = Shares(dict.fromkeys(IPS, 1))
    node.hears(RingQuery(SECOND, (str(VIP),), buckets={str(VIP): f"{shares.assignment[SECOND].mask:x}"}))
    node.step(seconds_early)
    node.elect(*IPS, shares={VIP: shares})
    (moved,) = (route for route in node.step() if route.server == HOPS[SECOND] and route.in_ring)
    assert (moved.tcp.next == HOPS[SECOND]) == is_in_lap


def test_a_node_that_is_about_to_leave_a_ring_does_not_report_rules_for_it() -> None:
    node = after_a_move(FIRST)
    node.hears(RingQuery(SECOND, (str(VIP),)))
    node.hears(RingAnswer(THIRD, {}, ALL_BUCKETS))
    node.step(POLL_INTERVAL_S)
    node.kernel_reports(ConnectionsCounted({VIP: Counter()}, node.now))
    node.outbox.clear()
    node.step()
    queries = [message for _, message in node.outbox if isinstance(message, RingQuery)]
    assert queries == [RingQuery(FIRST, (str(VIP),), buckets=NO_BUCKETS)]


def test_after_a_bgp_ip_has_lost_its_shares_a_node_reports_only_the_rings_that_it_was_in() -> None:
    shares = Shares(dict.fromkeys(IPS, 1), routed=True)
    rings = Rings(FIRST, shares.assignment)
    rings.end_routed_shares(now=0)
    assert rings.buckets_to_report() == shares.assignment[FIRST]
    rings.assign(shares.assignment, now=0)
    assert rings.buckets_to_report() == ALL


def test_while_former_shares_drain_a_new_owner_gets_no_packets_before_it_has_rules() -> None:
    node = Node(SECOND)
    node.elect(SECOND, THIRD, shares={VIP: Shares({SECOND: 1, THIRD: 1})})
    node.step(PATIENCE_S)
    node.hears(RingAnswer(THIRD, {}, {str(VIP): "0"}))
    node.elect(SECOND, THIRD)
    node.elect(*IPS)
    assert [one.server for one in node.step(POLL_INTERVAL_S)] == [None, None]
    node.hears(RingQuery(FIRST, (str(VIP),)))
    assert {one.server for one in node.step()} == {HOPS[FIRST]}


def test_a_first_share_waits_for_its_servers_rules_while_another_node_drains() -> None:
    node = after_a_move()
    node.elect(SECOND, THIRD, shares={VIP: Shares({SECOND: 1, THIRD: 1})})
    assert {(route.server, route.tcp.next) for route in node.step()} == {(None, HOPS[FIRST])}
    node.hears(RingQuery(THIRD, (str(VIP),)))
    assert {route.server for route in node.step()} == {None, HOPS[THIRD]}


def test_the_ips_of_a_lost_node_are_purged_of_closed_connections_once() -> None:
    node = after_a_move()
    node.step()
    assert not node.purged
    node.hosts = a_table(members={THIRD})
    node.step()
    node.step()
    assert node.purged == [VIP]


def test_a_step_reviews_a_limited_number_of_ips_and_requests_no_rules_until_all_are_done() -> None:
    node = after_a_move()
    node.step()
    shares = Shares({FIRST: 1, SECOND: 1})
    many = {VIP + number: shares for number in range(1, IPS_PER_STEP + 11)}
    node.forwarder.moves.decided(node.world, [], many, node.now)
    assert node.order().policies is None
    assert len(node.forwarder.state.placement.stale) <= 11
    assert node.forwarder.wake_at(node.now) == node.now
    assert node.order().policies.keys() >= many.keys()


@pytest.mark.parametrize("end", ["last batch", "no further batch", "announcement"])
def test_no_rules_are_requested_while_many_more_shares_follow(end) -> None:
    node = after_a_move()
    node.step()
    node.forwarder.expect_shares(node.now, in_bulk=True)
    node.forwarder.moves.decided(node.world, [], {VIP + 1: Shares({FIRST: 1, SECOND: 1})}, node.now)
    assert node.order().policies is None
    assert node.forwarder.wake_at(node.now) == node.now + NEXT_BATCH_S
    if end == "last batch":
        node.forwarder.expect_shares(node.now, in_bulk=False)
    elif end == "announcement":
        node.forwarder.state.announcement_delays.delay(VIP, node.now)
    else:
        node.now += NEXT_BATCH_S
    assert VIP + 1 in node.order().policies


def test_the_grace_periods_of_a_lost_node_end_together_although_its_ips_take_several_steps() -> None:
    node = after_a_move()
    many = [VIP + number for number in range(1, IPS_PER_STEP + 11)]
    node.forwarder.moves.decided(node.world, [], dict.fromkeys(many, Shares({FIRST: 1})), node.now)
    node.forwarder.moves.decided(node.world, [], dict.fromkeys(many, Shares({SECOND: 1})), node.now)
    node.hosts = a_table(members={THIRD})
    lost_at = node.now
    node.order()
    node.order(0.1)
    rings = node.forwarder.state.placement.rings
    assert {rings[ip].drains[FIRST].tcp_until for ip in many} == {lost_at + FORWARD_TO_LOST_S}


def test_an_ip_that_needs_no_rules_any_more_has_no_deadline() -> None:
    node = after_a_move()
    node.step()
    node.hears(RingQuery(FIRST, (str(VIP),)))
    node.hears(RingAnswer(FIRST, {}, NO_BUCKETS))
    assert node.step() == []
    assert node.forwarder.wake_at(node.now) is None


@pytest.mark.parametrize(
    ("after", "changed"),
    [("ab", ""), ("aB", "b"), ("abc", "c"), ("a", "b"), ("b", "a"), ("ba", ""), ("Bc", "abc")],
)
def test_changed_ips_are_those_that_were_added_removed_or_replaced(after, changed) -> None:
    ips = {letter: VIP + number for number, letter in enumerate("abc")}

    def table(letters):
        return {ips[letter.lower()]: letter for letter in letters}

    assert sorted(changed_ips(table("ab"), table(after))) == [ips[letter] for letter in changed]


def test_a_routed_ip_that_layer_2_announces_too_follows_its_shares_and_afterwards_its_owner() -> None:
    shares = {VIP: Shares(dict.fromkeys(IPS, 1), routed=True, announced=True)}
    node = Node(SECOND)
    placement = node.forwarder.state.placement

    def settle() -> None:
        for other in (FIRST, THIRD):
            node.hears(RingAnswer(other, {}, NO_BUCKETS))
        node.step(2 * DIRECT_RETURN_IDLE_S)

    node.elect(*IPS, shares=shares)
    settle()
    node.elect(THIRD, shares=shares)
    assert placement.rings[VIP].map.held == shares[VIP].assignment

    # The router still sends packets to all nodes, so the end of the shares must not lead them to the owner.
    node.elect(THIRD)
    assert placement.rings[VIP].map.held == {SECOND: ALL}
    assert placement.is_formerly_routed(VIP)
    settle()
    assert not placement.rings

    node.elect(SECOND)
    assert placement.rings[VIP].map.buckets_by_ring == {(SECOND, THIRD): ALL}


def test_a_change_of_a_service_matters_only_if_its_ip_has_rings() -> None:
    other = a_service("other", "192.0.2.11")
    world = a_world("a b c", SERVICE, other, me=SECOND)
    node = after_a_move()
    node.step()
    node.forwarder.services_changed(world, [other.key, "default/deleted"])
    assert not node.forwarder.is_behind
    node.forwarder.services_changed(world, [SERVICE.key])
    assert node.forwarder.is_behind


def test_when_a_bgp_ip_gets_shares_every_node_may_have_connections_in_any_bucket() -> None:
    placement = Placement("a")
    shares = Shares({"a": 1, "b": 1}, absent={"c": 1}, routed=True)
    placement.share_follower.follow({VIP: shares}, FrozenShares(), ForwardingPhase.ACTIVE, now=0)
    assert placement.rings[VIP].map.buckets_by_ring == {("a", "b"): shares.assignment["a"], ("b", "a"): shares.assignment["b"]}
    assert placement.take_moves() == {VIP: {"b", "c"}}


def test_an_ip_that_was_forgotten_gets_rings_again_from_the_same_shares() -> None:
    placement = Placement("a")
    shares = {VIP: Shares({"a": 1, "b": 1})}
    placement.share_follower.follow(shares, FrozenShares(), ForwardingPhase.ACTIVE, now=0)
    placement.forget(VIP)
    assert not placement.rings
    placement.share_follower.follow(shares, FrozenShares(), ForwardingPhase.ACTIVE, now=0)
    assert placement.needs_rules(VIP)


def test_a_node_that_answers_name_is_asked_once_in_each_move() -> None:
    questions = PendingQueries("a")
    for now in (0, 100):
        questions.ask("b", [VIP], until=now + 1)
        assert questions.answered(RingAnswer("b", {}, ALL_BUCKETS, others=("c",))) == {"c": {VIP}}
        questions.ask("c", [VIP], until=now + 1)
        assert questions.answered(RingAnswer("c", {}, ALL_BUCKETS, others=("b",))) == {"b": set()}
        questions.take_due({"b", "c"}, give_up_at=now + 1, now=now)
        assert not questions.awaited


def test_a_bucket_stops_being_fresh_when_its_last_draining_node_leaves() -> None:
    rings = Rings("a", {"b": ALL})
    rings.assign({"a": ALL}, now=0)
    rings.remove("b", ONE, now=0)
    assert rings.fresh == ALL - ONE


@pytest.mark.parametrize(("unconfirmed", "dropped"), [("b", "b"), ("d", "d"), (None, "e")])
def test_a_full_ring_loses_an_unconfirmed_node_or_else_its_oldest_node(unconfirmed, dropped) -> None:
    rings = Rings("a", {"a": ALL})
    for node in "bcde":
        add = rings.add if node == unconfirmed else rings.add_confirmed
        add(node, ALL, now=0)
    rings.assign({"z": ALL}, now=0)
    (ring,) = rings.map.buckets_by_ring
    assert len(ring) == RING_MAX
    assert set("zabcde") - set(ring) == {dropped}


def test_a_change_of_affinity_puts_every_node_into_every_ring() -> None:
    rings = Rings("a", {"a": ONE, "b": ALL - ONE})
    rings.rehash(by_client=True, now=0)
    assert rings.map.buckets_by_ring == {("a", "b"): ONE, ("b", "a"): ALL - ONE}


def test_a_successor_that_the_tunnel_does_not_reach_is_a_gap() -> None:
    node = Node(FIRST)
    gaps = MoveReadiness(node.plan, node.forwarder.state.neighbors)
    node.elect(*IPS)
    gaps.update(node.world)
    assert not gaps.first_problem
    node.forwarder.follow_tunnel(TunnelState(), node.now)
    node.elect(*IPS)
    gaps.update(node.world)
    assert f"{SECOND} would take {VIP} over" in gaps.first_problem


def test_a_gap_goes_and_comes_with_its_service() -> None:
    node = Node(FIRST)
    gaps = MoveReadiness(node.plan, node.forwarder.state.neighbors)
    node.forwarder.follow_tunnel(TunnelState(), node.now)
    node.elect(FIRST, SECOND)
    gaps.update(node.world)
    decision = node.plan.decisions[SERVICE.key]

    node.plan.forget(SERVICE.key)
    gaps.decided([SERVICE.key])
    gaps.update(node.world)
    assert not gaps.first_problem

    node.plan.adopt(decision)
    gaps.decided([SERVICE.key])
    gaps.update(node.world)
    assert gaps.first_problem


def test_packets_are_expected_on_the_ips_subnet_and_taken_at_a_bridges_ports() -> None:
    other, port = Link(2, ETH1, MAC, subnets=(ip_network("198.51.100.0/24"),)), Link(3, "eno1", MAC, master=True, bridge=1)
    assert arrival.links_for(VIP, (LINK, other, port)) == (LINK,)
    assert arrival.links_for(ip_address("203.0.113.9"), (LINK, other, port)) == (LINK, other)
    assert next_hops.device(LINK, (LINK, other, port), TunnelEnd()).ports == ((3, "eno1"),)


@pytest.mark.parametrize(
    "payload",
    [b"", b"{}", msgspec.json.encode(RingQuery("a", ("web",))), msgspec.json.encode(RingAnswer("a", {}, {str(VIP): "all"}))],
)
def test_malformed_messages_are_ignored(payload: bytes) -> None:
    assert decode(payload) is None


def test_only_flows_to_the_ips_are_read_from_conntrack() -> None:
    line = "{} 6 99 {}src=203.0.113.1 dst={} sport=40001 dport=80 src=198.18.0.2 dst=203.0.113.1 sport=80 dport=40001\n"
    lines = [("tcp", "ESTABLISHED ", VIP), ("tcp", "TIME_WAIT ", VIP), ("udp", "", VIP), ("udp", "", "192.0.2.11")]
    found = list(flows.parse("".join(line.format(*one) for one in lines).encode(), {str(VIP).encode(): VIP}))
    assert found.pop(1).ended
    assert found == [replace(FLOW, endpoint="198.18.0.2"), replace(FLOW, protocol="udp", state="", endpoint="198.18.0.2")]
    assert [one.bucket(by_client=False) for one in found] == [40_001 % 256, 1]


def test_every_set_and_map_has_a_name_and_typeof_for_the_sake_of_older_nft() -> None:
    node = after_a_move()
    node.step()
    device = next_hops.device(LINK, (), TunnelEnd())
    passing = forward_rules.render(node.loaded, {}, {(device, VIP)})
    avoiding = avoid_rules.render({Frontend(VIP, "tcp", 80): ((VIP, 80),)})
    text = ruleset.script(forward_rules.KIND, ruleset.Outline(), passing) + ruleset.script(
        avoid_rules.KIND, ruleset.Outline(), avoiding
    )
    assert all("{ typeof " in line for line in text.splitlines() if line.startswith(("add set", "add map")))
    assert "map {" not in text


@pytest.mark.parametrize("columns", ["431999 ESTABLISHED ", "ESTABLISHED ", ""])
def test_a_connection_counts_as_open_while_it_is_offloaded_to_a_flowtable(columns: str) -> None:
    line = f"tcp      6 {columns}src=203.0.113.1 dst={VIP} sport=40001 dport=80 src=198.18.0.2 dst=203.0.113.1 [OFFLOAD]"
    (flow,) = flows.parse(line.encode(), {str(VIP).encode(): VIP})
    assert connection_sets.element(flow, next_hops.Policy(())) == ("open", f"{FLOW.fingerprint} timeout {IDLE_S}s")


@pytest.mark.parametrize(
    ("absent", "expected"),
    [
        ("", RingHop(b"b", 4, final=b"d")),
        ("b", RingHop(b"c", 4, outdated=b"b", outdated_is_next=True)),
        ("c", RingHop(b"b", 4, outdated=b"c")),
        ("bcd", RingHop(b"b", 4)),
    ],
)
def test_a_lap_leaves_a_node_without_a_speaker_for_last(absent, expected):
    """Such a node may have no rule that passes the packet on."""
    (route,) = compute_next_hops("a", RingLayout(((tuple("abcd"), ALL),), outdated=frozenset(absent)), str.encode)
    assert route.tcp == route.udp == expected


def test_only_the_server_sends_an_early_packet_back_to_the_last_node_of_the_lap() -> None:
    (route,) = compute_next_hops("b", RingLayout(((tuple("abcd"), ALL),)), str.encode)
    assert route.tcp == RingHop(b"c", 4)


@pytest.mark.parametrize("joining", [NONE, ALL])
def test_a_draining_node_has_no_next_hops_on_a_link_that_the_server_is_not_on(joining) -> None:
    assert compute_next_hops("a", RingLayout(((("b", "a"), ALL),), joining), {}.get) == ()


@pytest.mark.parametrize(("udp", "expected"), [(True, [next_hop_rules.Rule("ip ttl 15-255", b"b")]), (False, [])])
def test_datagrams_make_one_lap_if_the_policy_says_so(expected, *, udp: bool) -> None:
    route = NextHops(ALL, None, RingHop(b"c", 3), RingHop(b"b", 2))
    assert next_hop_rules.rules_of(route, next_hops.Policy((), udp=udp), FAMILIES[4], "udp") == expected
