"""The Pod network checks of whole clusters, round by round."""

from __future__ import annotations

from ipaddress import ip_address

import pytest

from metallb_py.kube import objects
from speaker.decide.health import NodeHealth
from speaker.decide.world import Cluster, Node, World
from speaker.health.messages import PodNetworkReport, PodTarget
from speaker.health.pod_network.check import ASKED_NODES, KEPT_PODS, NEW_PODS, ROUND_S, ROUNDS, PodNetworkCheck
from speaker.health.pod_network.targets import Targets
from tests.support.marks import system

ROUTER = ip_address("192.0.2.254")
MINUTE = int(60 / ROUND_S)


def host_ip(number):
    return ip_address(f"192.0.2.{number}")


def number_of(address):
    """Return the number of the node that has an address, or whose Pod has."""
    return address.packed[2] if is_pod(address) else address.packed[3]


def is_pod(address):
    return address.packed[0] == 10


def a_slice(*nodes, host=10, address=None, ready=True):
    endpoints = [
        objects.Endpoint(
            addresses=(address or f"10.0.{number}.{host}",),
            node_name=f"n{number}",
            conditions=objects.EndpointConditions(ready=ready),
            target_ref=objects.ObjectReference(kind="Pod"),
        )
        for number in nodes
    ]
    return objects.EndpointSlice(address_type="IPv4", endpoints=tuple(endpoints))


class Site:
    """`reply` takes a node's number and the address that it pings, and returns who sends an ICMP message back, if anyone."""

    def __init__(self, size, *slices):
        numbers = range(1, size + 1)
        nodes = {f"n{number}": Node(f"n{number}", addresses=(host_ip(number),)) for number in numbers}
        cluster = Cluster(nodes=nodes, health=dict.fromkeys(nodes, NodeHealth()))
        views = {f"n{number}": objects.Node(spec=objects.NodeSpec(pod_cidrs=(f"10.0.{number}.0/24",))) for number in numbers}
        self.slices = {f"default/s{index}": view for index, view in enumerate(slices or [a_slice(*numbers)])}
        self.targets = {name: Targets(4, World(name, cluster), self.slices, views) for name in nodes}
        self.checks = {name: PodNetworkCheck(name, 4) for name in nodes}
        self.rounds = {}

    def run(self, rounds, reply=lambda _node, address: address, *, is_starting=False):
        """Return the nodes that were named in any round."""
        named = set()
        for _ in range(rounds):
            self.rounds = {name: check.begin(self.targets[name]) for name, check in self.checks.items()}
            for name, sent in self.rounds.items():
                self._ask(name, sent.asked)
            for name, check in self.checks.items():
                replies = {address: reply(int(name[1:]), address) for address in self.rounds[name].pinged}
                senders = {address: [sender] if sender else [] for address, sender in replies.items()}
                check.settle(senders, self.targets[name], is_starting=is_starting)
            named |= self.named()
        return named

    def _ask(self, asker, others):
        for other in self.checks.keys() & others:
            if report := self.checks[other].report_for(asker):
                self.checks[asker].reported(other, report)

    def named(self):
        return {name for name, check in self.checks.items() if check.state == "cut_off"}


def cutting(*cut_off, otherwise=lambda address: address):
    """Return the replies while these nodes lack their tunnel, so that the router gets their pings."""

    def reply(node, address):
        if not is_pod(address):
            return address
        if node in cut_off:
            return ROUTER
        return None if number_of(address) in cut_off else otherwise(address)

    return reply


@pytest.mark.parametrize(
    "otherwise",
    [
        lambda address: address,
        lambda address: host_ip(number_of(address)),
        lambda address: ip_address(f"10.0.{number_of(address)}.0"),
    ],
    ids=["no policy", "rejected from the node's IP", "rejected from the tunnel's IP"],
)
@pytest.mark.parametrize(("size", "cut_off"), [(3, [1]), (3, [3]), (4, [1, 2])])
def test_only_the_cut_off_nodes_are_named(size, cut_off, otherwise):
    site = Site(size)
    assert site.run(3, cutting(otherwise=otherwise)) == set()
    assert site.run(MINUTE - 2, cutting(*cut_off, otherwise=otherwise)) == {f"n{number}" for number in cut_off}
    site.run(1, cutting(otherwise=otherwise))
    assert site.named() == set()


@pytest.mark.parametrize("cidr", ["10.0.2.0/24", "010.00.002.0/024"])
def test_a_rejection_from_the_pod_cidr_is_an_answer_also_if_that_has_leading_zeros(cidr):
    targets = Site(3).targets["n1"]
    targets.nodes["n2"] = objects.Node(spec=objects.NodeSpec(pod_cidrs=("2001:0db8:00a0::/64", cidr)))
    pod = next(pod for pod in targets.in_turn(0) if pod and pod.node == "n2")
    assert targets.is_answer(pod, ip_address("10.0.2.0"))
    assert not targets.is_answer(pod, ip_address("10.0.3.0"))


def test_a_node_is_named_although_its_own_pods_answer_the_others():
    site = Site(3)
    site.run(3)
    assert site.run(MINUTE, lambda node, address: None if node == 1 and is_pod(address) else address) == {"n1"}


def test_the_few_pods_without_a_dropping_policy_are_found_among_large_services():
    dropping = [a_slice(*range(1, 6), host=host) for host in range(10, 40)]
    site = Site(5, *dropping, a_slice(4, host=53))

    def only_dns(address):
        return address if address.packed[3] == 53 else None

    assert site.run(2 * MINUTE, cutting(otherwise=only_dns)) == set()
    assert site.run(MINUTE, cutting(1, otherwise=only_dns)) == {"n1"}


@pytest.mark.parametrize(
    ("size", "reply"),
    [
        (5, cutting(otherwise=lambda _: None)),
        (2, cutting(1)),
        (5, lambda node, address: None if node == 1 else address),
        (3, lambda node, address: address if node == 1 or not is_pod(address) else None),
        (5, lambda node, address: address if node in {1, 2} or not is_pod(address) else None),
    ],
    ids=["a policy drops everywhere", "two nodes", "one node drops all ICMP", "a policy admits one node", "it admits two"],
)
def test_ambiguous_silence_names_nobody(size, reply):
    site = Site(size)
    site.run(3)
    assert site.run(5 * MINUTE, reply) == set()
    assert "silent" in {check.state for check in site.checks.values()}


def test_repeated_outages_of_half_a_minute_do_not_add_up():
    site = Site(3)
    for _ in range(5):
        site.run(1)
        assert site.run(int(30 / ROUND_S), cutting(1)) == set()


def test_a_starting_node_is_excused_only_until_a_pod_has_answered():
    site = Site(3)
    assert site.run(2 * MINUTE, cutting(1), is_starting=True) == set()
    site.run(1, is_starting=True)
    assert site.run(MINUTE, cutting(1), is_starting=True) == {"n1"}


@pytest.mark.parametrize(("silent", "named"), [(["n2", "n3", "n4"], {"n1"}), (["n2", "n3", "n4", "n5"], set())])
def test_speakers_that_do_not_reply_have_no_vote(silent, named):
    site = Site(5)
    for name in silent:
        del site.checks[name]
    assert site.run(MINUTE, cutting(1)) == named


def test_the_report_outlasts_a_gap_in_the_evidence_but_not_its_end():
    site = Site(3)
    site.run(MINUTE, cutting(1))
    site.slices.clear()
    site.run(ROUNDS - 1, cutting(1))
    assert site.named() == {"n1"}
    site.run(1, cutting(1))
    assert site.checks["n1"].state == "untested"


def test_only_ready_pods_of_other_nodes_off_the_host_network_are_pinged():
    manual = objects.EndpointSlice(address_type="IPv4", endpoints=(objects.Endpoint(addresses=("10.0.2.9",), node_name="n2"),))
    unsuitable = [a_slice(1), a_slice(2, ready=False), a_slice(2, address="192.0.2.2"), a_slice(9), a_slice(2, address="?")]
    site = Site(3, *unsuitable, manual, a_slice(3))
    site.checks["n1"].reported("n2", PodNetworkReport(4, PodTarget("203.0.113.1", "n3", "default/s6")))
    site.run(2, cutting(otherwise=lambda _: None))
    assert site.rounds["n1"].pinged == [ip_address("10.0.3.10")]


@system
def test_a_hundred_nodes_name_the_right_ones_with_a_few_packets_each():
    site = Site(100)
    site.run(2)
    assert {(len(sent.pinged), len(sent.asked)) for sent in site.rounds.values()} == {(KEPT_PODS, 0)}
    assert site.run(MINUTE - 2, cutting(7, 8)) == {"n7", "n8"}
    site.run(4, cutting(otherwise=lambda _: None))
    assert {(len(sent.pinged), len(sent.asked)) for sent in site.rounds.values()} == {(NEW_PODS, ASKED_NODES)}
