"""The probers of a whole cluster on a model network: who is found at fault, how soon, and at what cost."""

import random

import pytest
from msgspec.structs import replace

from speaker.decide.health import Check, Fault, NodeHealth
from speaker.decide.world import TrafficPolicy
from speaker.gossip_decoder import decode
from speaker.health.forwarding_check.path import ForwardingCheckState
from speaker.health.forwarding_check.prober import ForwardingChecker, ProbePace
from speaker.health.forwarding_check.probes import Notify, Replies, Resolve, Syn
from speaker.health.forwarding_check.targets import groups, scopes
from speaker.health.forwarding_check.verdicts import Verdicts
from speaker.health.reports import messages
from speaker.health.reports.messages import ProbeFailed, ProbePassed
from tests.support.builders_speaker import a_config, a_pool, a_service, a_world, an_advertisement
from tests.unit.speaker.health.builders import LINK, SUBNET, address_of, with_health

NOT_FORWARDING, UNREACHABLE = Fault(Check.NOT_FORWARDING, SUBNET), Fault(Check.UNREACHABLE, SUBNET)
B_FAILS = {("b", NOT_FORWARDING)}


def except_b(via, _service):
    return via != "b"


class Network:
    """Each node's MAC address is its name. A round is a second."""

    def __init__(self, names="a b c", *services, config=None):
        self.names, self.config = names, config
        self.probers = {me: ForwardingChecker() for me in names.split()}
        self.verdicts = {me: Verdicts() for me in self.probers}
        self.replies = {me: Replies() for me in self.probers}
        self.late = {me: {} for me in self.probers}
        self.now = self.frames = self.most_syns = 0
        self.serve(*(replace(one, probe_port=80) for one in services or (a_service(),)))

    def serve(self, *services):
        self.services, self.published = services, None
        self.publish()

    def publish(self):
        faults = {(node, fault) for node, one in self.verdicts.items() for fault in one.failing()}
        if faults != self.published:
            self.published = faults
            health = {node: NodeHealth(tuple(one.failing()), (address_of(node),)) for node, one in self.verdicts.items()}
            self.worlds = {
                me: with_health(a_world(self.names, *self.services, me=me, config=self.config), **health) for me in self.probers
            }
            self.groups = {me: groups(world, {address_of(me): LINK}) for me, world in self.worlds.items()}

    def deliver(self, sender, node, message):
        assert decode(messages.encode(sender, message)) == (sender, message)
        if isinstance(message, ProbeFailed):
            self.verdicts[node].failed(
                message, self.now, accepted=self.probers[node].accepts(sender, message, self.worlds[node])
            )
        elif isinstance(message, ProbePassed) and message.node == node:
            self.verdicts[node].passed(message.fault)
        else:
            self.probers[node].receive(sender, message)

    def run(self, rounds, forwards=lambda _via, _service: True, passes=lambda _one, _other: True, *, blocked=(), slow=""):
        """Return the verdicts that nodes held at any time.

        `forwards` may name the node that returns the reply. `blocked` has senders and the nodes that drop their SYNs.
        """
        seen, node_at = set(), {address_of(node).ip: node for node in self.probers}
        node_of = {node.encode(): node for node in self.probers}
        self.most_syns = 0
        for _ in range(rounds):
            self.now += 1
            for me, prober in self.probers.items():
                effects = prober.round(self.worlds[me], self.groups[me], self.replies[me], node_of)
                replies = self.replies[me] = Replies(self.late[me], receiving={LINK.name} if passes(me, "client") else set())
                self.late[me] = {}
                self.frames += len(effects)
                self.most_syns = max(self.most_syns, sum(isinstance(one, Syn) for one in effects))
                for effect in effects:
                    match effect:
                        case Syn(via=via) if passes(me, via) and (me, via) not in blocked:
                            if back := forwards(via, effect.service):
                                answered = self.late[me] if via == slow else replies.answered
                                answered[effect] = (via if back is True else back).encode()
                        case Resolve(address=address) if passes(me, node_at[address]):
                            if address in replies.macs:
                                replies.repeated.append(address)
                            replies.macs[address] = node_at[address].encode()
                        case Notify(node, message):
                            self.deliver(me, node, message)
                self.publish()
                seen |= self.published
        return seen

    def warmed_up(self, *forwards):
        assert self.run(8, *forwards) == set()
        return self

    def state(self, observer, node):
        return next(path.state for _, one, path in self.probers[observer].observed() if one == node)


@pytest.mark.parametrize(
    ("names", "service", "rounds"),
    [
        ("a b c", a_service(), 7),
        ("a b", a_service(), 9),
        ("a b c", a_service(policy=TrafficPolicy.LOCAL, ready_on="b c"), 7),
        ("a b c", a_service(policy=TrafficPolicy.LOCAL, ready_on="a b"), 9),
    ],
)
def test_only_the_node_that_stops_forwarding_is_found(names, service, rounds):
    network = Network(names, service).warmed_up()
    for count in (rounds, 30, 4):
        assert network.run(count, lambda via, _: via != "b") == {("b", NOT_FORWARDING)}
    network.run(2)
    assert network.run(30) == set()


def test_packet_loss_between_two_nodes_does_not_make_one_unreachable():
    chance = random.Random(0)  # noqa: S311
    network = Network("a b", a_service(ready_on="")).warmed_up()
    seen = network.run(2000, passes=lambda _, other: other == "client" or chance.random() < 0.5)
    assert seen == set()


def test_a_node_that_never_forwarded_gets_more_time():
    network = Network()
    assert network.run(12, lambda via, _: via != "b") == set()
    assert network.run(8, lambda via, _: via != "b") == {("b", NOT_FORWARDING)}


def only_b(via, _service):
    return via == "b"


@pytest.mark.parametrize(
    ("names", "worked_before", "rounds"),
    [("a b c", True, 16), ("a b c d e", True, 25), ("a b c", False, 40), ("a b c d e", False, 40)],
)
def test_all_nodes_that_cannot_reach_the_only_pod_are_found(names, worked_before, rounds):
    network = Network(names, a_service(ready_on="b"))
    if worked_before:
        network.warmed_up()
    broken = {(node, NOT_FORWARDING) for node in names.split() if node != "b"}
    assert network.run(rounds, only_b) == broken
    network.run(30, only_b)
    assert network.published == broken
    network.run(4)
    assert network.published == set()


def test_a_repaired_node_ends_its_verdict_about_one_that_nobody_else_can_probe():
    network = Network("a b c", a_service(ready_on="b"))
    own_pod_is_mute = {("b", "a"), ("b", "c")}  # As with an eBPF data plane.
    network.run(40, only_b, blocked=own_pod_is_mute)
    network.run(10, lambda via, _: via != "c", blocked=own_pod_is_mute)
    assert network.published == {("c", NOT_FORWARDING)}
    network.run(4, blocked=own_pod_is_mute)
    assert network.published == set()


def test_an_application_that_is_down_beside_a_broken_node_blames_no_other_and_the_bursts_end():
    network = Network().warmed_up()
    network.run(10, except_b)
    assert network.run(40, lambda *_: False) | network.run(100, lambda *_: False) == B_FAILS
    assert network.most_syns <= 4


def test_a_routed_ip_counts_only_where_its_probe_has_worked():
    config = a_config(pools=(a_pool(first="203.0.113.0", last="203.0.113.9"),))
    network = Network("a b c", a_service(address="203.0.113.1"), config=config)
    assert network.run(40, except_b) == set()
    assert network.most_syns <= 4
    assert network.warmed_up().run(7, lambda via, _: via != "b") == {("b", Fault(Check.NOT_FORWARDING, "0.0.0.0/0"))}


@pytest.mark.parametrize("names", ["a b", "a b c", "a b c d e"])
@pytest.mark.parametrize("ready_on", ["a", ""])
def test_only_the_node_behind_a_silent_port_is_found(names, ready_on):
    network = Network(names, a_service(ready_on=ready_on)).warmed_up()
    for rounds in (8, 60):
        assert network.run(rounds, passes=lambda *ends: "b" not in ends) == {("b", Fault(Check.UNREACHABLE, SUBNET))}


@pytest.mark.parametrize("names", ["a b", "a b c"])
def test_ports_that_are_isolated_from_each_other_are_no_fault(names):
    assert Network(names).run(60, passes=lambda *ends: "client" in ends) == set()


@pytest.mark.parametrize("names", ["a b", "a b c"])
@pytest.mark.parametrize("share", [0, 0.05, 0.15, 0.33, 0.5])
def test_a_broken_application_on_a_lossy_network_blames_no_node(names, share):
    chance, network = random.Random(1), Network(names).warmed_up()  # noqa: S311
    assert network.run(500, lambda *_: chance.random() < share, lambda *_: chance.random() > 0.05) == set()
    assert network.run(30) == set()


def test_one_service_cannot_move_the_ips_of_others():
    network = Network("a b c", a_service("one"), a_service("other", "192.0.2.11")).warmed_up()
    for broken in ("default/one", "default/other"):
        assert network.run(40, lambda *path, broken=broken: path != ("b", broken)) == set()


def test_a_verdict_from_a_stale_view_of_endpoints_is_rejected():
    network = Network("a b c", a_service(policy=TrafficPolicy.LOCAL, ready_on="c"))
    assert not network.probers["b"].accepts("a", ProbeFailed(NOT_FORWARDING, "default/web"), network.worlds["b"])


@pytest.mark.parametrize(("names", "count"), [("a b c", 1), (" ".join("abcdefghijklmnopqrst"), 200)])
def test_probe_rate_is_independent_of_cluster_size(names, count):
    network = Network(names, *(a_service(f"s{n}", f"192.0.2.{n + 50}") for n in range(count))).warmed_up()
    network.frames = 0
    network.run(20)
    assert network.frames == 2 * 10 * len(network.worlds), "a SYN and a trace in every other round"


@pytest.mark.parametrize("healthy", [True, False])
def test_a_prober_rests_only_while_its_paths_are_healthy(healthy):
    network, rested = Network().warmed_up(), []
    for _ in range(8):
        network.run(1, lambda *_: healthy)
        rested.append(network.probers["a"].pace is ProbePace.RESTING)
    assert sum(rested[4:]) == (2 if healthy else 0)


@pytest.mark.parametrize("names", ["a b c", "a b c d e"])
@pytest.mark.parametrize("ready_on", ["a b c", "a", "a b"])
def test_detour_reply_does_not_count(names, ready_on):
    network = Network(names, a_service(ready_on=ready_on)).warmed_up()
    assert network.run(7, lambda via, _: "c" if via == "b" else True) == B_FAILS
    network.run(30, lambda via, _: "c" if via == "b" else True)
    assert network.published == B_FAILS


@pytest.mark.parametrize("names", ["a b c", "a b c d e"])
@pytest.mark.parametrize("ready_on", ["c", "b c", "a c", "a b c"])
def test_direct_server_return_is_no_fault(names, ready_on):
    chance, network = random.Random(1), Network(names, a_service(ready_on=ready_on))  # noqa: S311
    assert network.run(200, lambda *_: chance.choice(ready_on.split())) == set()
    network.run(40, lambda *_: chance.choice(ready_on.split()))
    assert network.most_syns <= 2


def test_with_direct_server_return_a_node_that_drops_syns_is_found_and_recovers():
    network = Network("a b c d", a_service(ready_on="c")).warmed_up(lambda *_: "c")
    assert network.state("a", "b") is ForwardingCheckState.PASSING
    assert network.run(8, lambda via, _: via != "b" and "c") == B_FAILS
    network.run(3, lambda *_: "c")
    assert network.published == set()


def test_a_reply_through_the_pools_gateway_comes_from_the_owner_and_does_not_count():
    config = a_config(replace(an_advertisement(), gateways=(address_of("z"),)))
    assert Network(config=config).warmed_up().run(12, lambda via, _: "router" if via == "b" else True) == B_FAILS


def test_replies_by_way_of_a_router_count():
    assert Network().run(40, lambda via, _: "router" if via == "b" else True) == set()


def test_pod_moving_to_observer_does_not_blame_its_peer():
    network = Network("a b", a_service(ready_on="b")).warmed_up()
    network.run(1, except_b)
    network.serve(replace(network.services[0], ready_nodes={"a": 1}))
    assert network.run(60, except_b) == set()


@pytest.mark.parametrize("names", ["a b", "a b c"])
@pytest.mark.parametrize("worked_before", [False, True])
def test_probes_that_work_through_no_node_are_inconclusive_and_their_bursts_end(names, worked_before):
    network = Network(names).warmed_up() if worked_before else Network(names)
    assert network.run(40, lambda *_: False) | network.run(200, lambda *_: False) == set()
    assert (network.state("a", "b"), network.most_syns <= 2) == (ForwardingCheckState.INCONCLUSIVE, True)
    if worked_before or names != "a b":
        assert network.run(25, except_b) == B_FAILS


def test_a_verdict_is_kept_up_without_bursts():
    network = Network().warmed_up()
    network.run(10, except_b)
    assert network.run(50, except_b) == B_FAILS
    assert network.most_syns <= 4


@pytest.mark.parametrize("names", ["a b c", "a b c d e"])
def test_a_fault_between_two_nodes_only_is_no_verdict_and_hides_no_later_one(names):
    for fault in {"blocked": {("a", "b")}}, {"passes": lambda *ends: set(ends) != {"a", "b"}}:
        network = Network(names).warmed_up()
        assert network.run(20, **fault) | network.run(60, **fault) == set()
        assert network.most_syns <= 2
    network = Network(names).warmed_up()
    network.run(20, blocked={("a", "b")})
    assert network.state("a", "b") is ForwardingCheckState.DISPUTED
    assert network.run(15, except_b) == B_FAILS


def test_evidence_about_one_ip_demotes_the_node_for_that_ip_only():
    network = Network("a b c", a_service(), a_service("dns", "192.0.2.53")).warmed_up()
    web, dns = network.services
    network.serve(web, replace(dns, probe_port=0))
    network.warmed_up()
    assert network.run(20, except_b) == {("b", Fault(Check.NOT_FORWARDING, "192.0.2.10/32"))}
    assert [one.single_ip for one in (*network.verdicts["b"].failing(), NOT_FORWARDING)] == [web.addresses[0], None]
    network.run(3)
    assert network.published == set()
    network.serve(web, dns)
    assert network.warmed_up().run(8, except_b) == B_FAILS


def test_verdict_persists_until_a_probe_passes():
    network = Network().warmed_up()
    assert network.run(7, except_b) == B_FAILS
    network.probers["a"] = ForwardingChecker()
    network.run(60, lambda *_: False)
    assert network.published == B_FAILS
    network.run(4)
    assert network.published == set()


@pytest.mark.parametrize("names", ["a b", "a b c"])
def test_restarted_speaker_gets_its_verdict_at_once(names):
    network = Network(names).warmed_up()
    network.run(12, except_b)
    network.verdicts["b"], network.probers["b"] = Verdicts(), ForwardingChecker()
    assert network.run(1, except_b) == B_FAILS


@pytest.mark.parametrize("names", ["a b", "a b c"])
def test_a_pause_or_a_slow_link_is_no_fault(names):
    network = Network(names).warmed_up()
    for healthy_rounds in range(1, 6):
        assert network.run(3, passes=lambda *ends: "b" not in ends) | network.run(healthy_rounds) == set()
    network.run(5, slow="b")
    assert network.run(60, slow="b") == set()
    assert network.most_syns <= 2


def test_a_port_that_returns_last_after_a_switch_reboot_is_no_fault():
    network = Network().warmed_up()
    assert network.run(20, passes=lambda *_: False) | network.run(10, passes=lambda *ends: "b" not in ends) == set()
    assert network.run(20, passes=lambda *ends: "b" not in ends) == {("b", UNREACHABLE)}
    network.run(3)
    assert network.published == set()


def test_reports_of_silence_that_arrive_only_after_the_silence_are_ignored():
    verdicts, report = Verdicts(), ProbeFailed(UNREACHABLE)
    assert not any(verdicts.failed(report, now, accepted=True) for now in (10, 10, 11, 100, 101))
    assert verdicts.failed(report, 102, accepted=True)


def test_a_verdict_ends_with_its_pool_and_a_narrow_one_with_its_service():
    narrow = ProbeFailed(NOT_FORWARDING, "default/web", narrowed=Fault(Check.NOT_FORWARDING, "192.0.2.10/32"))
    no_service, no_pool = a_world(), a_world(config=a_config(pools=(a_pool(first="203.0.113.0", last="203.0.113.9"),)))
    wide = replace(narrow, narrowed=None)
    cases = (narrow, Network().worlds["a"], False), (narrow, no_service, True), (wide, no_service, False), (wide, no_pool, True)
    for report, world, ends in cases:
        verdicts = Verdicts()
        verdicts.failed(report, 0, accepted=True)
        verdicts.forget_obsolete(world, scopes(world, [address_of("a")]))
        assert (not verdicts.failing()) == ends


def test_a_booted_node_is_probed_in_every_round_and_told_when_a_probe_passes():
    service = replace(a_service(), probe_port=80)
    world = with_health(a_world("a b", service, me="a"), b=Fault(Check.KUBE_PROXY_STARTING))
    own_groups = groups(world, {address_of("a"): LINK})
    prober = ForwardingChecker()
    prober.round(world, own_groups, Replies(macs={address_of("b").ip: b"b"}), {})
    for _ in range(12):
        syns = [
            effect
            for effect in prober.round(world, own_groups, Replies(macs={address_of("b").ip: b"b"}), {})
            if isinstance(effect, Syn)
        ]
        assert syns
    assert Notify("b", ProbePassed(NOT_FORWARDING, "b")) in prober.round(world, own_groups, Replies({syns[0]: b"b"}), {})
