"""What one prober sends and remembers, round by round. test_path.py has those of a whole cluster."""

import pytest
from msgspec.structs import replace

from speaker.decide.health import Check, Fault, NodeHealth
from speaker.health.forwarding_check.path import (
    BURST,
    CROSS_CHECK_ROUNDS,
    EVIDENCE,
    FAILED_ROUNDS,
    FAILED_ROUNDS_UNPROVEN,
    ForwardingCheckState,
)
from speaker.health.forwarding_check.prober import ForwardingChecker
from speaker.health.forwarding_check.probes import Notify, Replies, Resolve, Syn
from speaker.health.forwarding_check.reachability import SILENT_ROUNDS, SILENT_ROUNDS_LOSSY
from speaker.health.forwarding_check.reply_loss import REMEMBERED_ROUNDS
from speaker.health.forwarding_check.targets import groups
from speaker.health.reports.messages import ProbeFailed, ProbePassed, ProbeRequest
from tests.support.builders_speaker import a_service, a_world
from tests.unit.speaker.health.builders import LINK, SUBNET, address_of, with_health

NOT_FORWARDING = Fault(Check.NOT_FORWARDING, SUBNET)
UNREACHABLE = Fault(Check.UNREACHABLE, SUBNET)
B_IS_UNREACHABLE = Notify("b", ProbeFailed(UNREACHABLE, confirmed=True))
WEB = replace(a_service(), probe_port=80)
DNS = replace(a_service("dns", "192.0.2.53"), probe_port=53)
NODE_AT = {address_of(node).ip: node for node in "abc"}


class NodeA:
    """It judges b, with c as the control. Each node's MAC address is its name."""

    def __init__(self, *services):
        self.services = services or (WEB,)
        self.prober = ForwardingChecker()
        self.sent = []
        self.sees()
        for _ in range(4):
            self.round(self.syns())
        assert self.state is ForwardingCheckState.PASSING

    def sees(self, names="a b c", members="same", **health):
        self.world = with_health(a_world(names, *self.services, members=members), **health)
        self.groups = groups(self.world, {address_of("a"): LINK})

    def round(self, answered=(), *, silent="", lossy=""):
        """Answer these SYNs and the ARP requests, and begin the next round. A `lossy` node answers only one request."""
        replies = Replies({syn: syn.mac for syn in answered})
        for address in self.resolved():
            node = NODE_AT[address]
            if address in replies.macs and node != lossy:
                replies.repeated.append(address)
            elif node not in silent:
                replies.macs[address] = node.encode()
        self.sent = self.prober.round(self.world, self.groups, replies, {})

    def resolved(self):
        return [effect.address for effect in self.sent if isinstance(effect, Resolve)]

    def syns(self, via="bc"):
        return [effect for effect in self.sent if isinstance(effect, Syn) and effect.via in via]

    @property
    def state(self):
        return next(path.state for _, node, path in self.prober.observed() if node == "b")

    def run_until(self, state, *, forwarding=""):
        for _ in range(30):
            self.round(self.syns(forwarding) if forwarding else ())
            if self.state is state:
                return
        pytest.fail(f"the path is {self.state}, not {state}")


def test_a_burst_without_any_reply_discards_the_evidence_so_far():
    node = NodeA()
    node.run_until(ForwardingCheckState.SUSPECT)
    node.round(node.syns("c"))
    node.round()
    replies_per_round = (EVIDENCE - 1) // FAILED_ROUNDS
    for _ in range(FAILED_ROUNDS):
        node.round(node.syns("c")[:replies_per_round])
    assert node.state is ForwardingCheckState.SUSPECT
    node.round(node.syns("c"))
    assert node.state is ForwardingCheckState.FAILING


def test_an_inconclusive_path_tries_two_services_in_a_round():
    node = NodeA(WEB, DNS)
    node.run_until(ForwardingCheckState.INCONCLUSIVE)
    probed = []
    for _ in range(2):  # One of them is a regular round.
        node.round()
        probed += [syn.service for syn in node.syns("b")]
    assert sorted(probed) == [DNS.key, WEB.key]


def test_a_node_without_a_guard_gets_only_arp_requests_and_is_not_blamed():
    node = NodeA()
    node.sees(unguarded="b")
    sent = []
    for _ in range(2 * FAILED_ROUNDS_UNPROVEN):
        node.round()
        sent += node.sent
    assert {type(effect) for effect in sent} == {Resolve}
    assert node.state is ForwardingCheckState.UNTESTED


def test_a_node_without_a_guard_is_no_control():
    node = NodeA()
    node.sees(unguarded="c")
    node.run_until(ForwardingCheckState.SUSPECT)
    assert node.syns("b")
    assert not node.syns("c")


def test_a_verdict_waits_for_the_guard_of_a_new_speaker():
    assert rounds_until_blamed({"unguarded": "b"}, forwarding="c") <= 3


def test_a_second_opinion_is_given_once():
    node = NodeA()
    node.prober.receive("c", ProbeRequest(NOT_FORWARDING, "b", WEB.key))
    messages = []
    for _ in range(6):
        node.round(node.syns())
        messages += [effect for effect in node.sent if isinstance(effect, Notify)]
    assert messages == [Notify("c", ProbePassed(NOT_FORWARDING, "b"))]


def test_one_report_starts_enough_bursts_for_two_cross_checks():
    node = NodeA()
    node.prober.accepts("b", ProbeFailed(NOT_FORWARDING, WEB.key, confirmed=False), node.world)
    bursts = 0
    for _ in range(20):
        node.round(node.syns())
        bursts += len(node.syns("b")) == BURST[0]
    assert bursts == 2 * CROSS_CHECK_ROUNDS


def rounds_until_blamed(absence, *, forwarding):
    """Let b fail and disappear. Return in which round after its return it is told that it does not forward, if at all."""
    node = NodeA()
    node.run_until(ForwardingCheckState.FAILING, forwarding="c")
    node.sees(**absence)
    node.round(node.syns("c"))
    node.round()
    node.sees()
    for rounds in range(1, 30):
        node.round(node.syns(forwarding))
        messages = [effect.message for effect in node.sent if isinstance(effect, Notify)]
        if any(isinstance(message, ProbeFailed) for message in messages):
            return rounds
    return None


def test_a_speaker_that_returns_from_a_crash_gets_its_verdict_after_one_failed_probe():
    assert rounds_until_blamed({"members": "a c"}, forwarding="c") == 3  # For the ARP request, the SYN and the verdict.


def test_a_node_that_was_repaired_while_it_had_no_speaker_is_not_blamed():
    assert rounds_until_blamed({"members": "a c"}, forwarding="bc") is None


def test_a_node_that_was_deleted_is_judged_like_a_new_one():
    assert rounds_until_blamed({"names": "a c"}, forwarding="c") > FAILED_ROUNDS_UNPROVEN


@pytest.mark.parametrize(("published", "is_resolved_again"), [(None, False), (b"b", False), (b"new NIC", True)])
def test_a_mac_address_is_forgotten_only_when_its_node_publishes_another(published, is_resolved_again):
    node = NodeA()
    address = address_of("b")
    macs = {address.packed: published} if published else {}
    node.sees(b=NodeHealth(addresses=(address,), macs=macs))
    resolved = []
    for _ in range(2):
        node.round(node.syns())
        resolved += node.resolved()
    assert (address.ip in resolved) == is_resolved_again


def silence(node, name):
    """Let a node answer nothing, until it gets several ARP requests at once."""
    other = "b" if name == "c" else "c"
    for _ in range(10):
        node.prober.receive(other, ProbeRequest(UNREACHABLE, name))
        node.round(node.syns(other), silent=name)
        if node.resolved().count(address_of(name).ip) > 2:
            return
    pytest.fail(f"{name} is not suspected")


@pytest.mark.parametrize(
    ("suspect", "lossy", "rounds_between", "limit"),
    [
        ("c", "c", 4, SILENT_ROUNDS_LOSSY),
        ("c", "c", REMEMBERED_ROUNDS, SILENT_ROUNDS),
        ("c", "", 4, SILENT_ROUNDS),
        ("b", "b", 4, SILENT_ROUNDS),
    ],
    ids=["loss to another node", "long ago", "an outage of another node", "its own loss"],
)
def test_a_silent_node_gets_more_time_only_while_packets_to_others_are_lost(suspect, lossy, rounds_between, limit):
    node = NodeA()
    silence(node, suspect)
    node.round(node.syns(), lossy=lossy)
    for _ in range(rounds_between):
        node.round(node.syns())

    silence(node, "b")
    for _ in range(limit):
        assert B_IS_UNREACHABLE not in node.sent
        node.round(node.syns("c"), silent="b")
    assert B_IS_UNREACHABLE in node.sent


@pytest.mark.parametrize(("lossy", "is_found"), [("c", True), ("", False)])
def test_a_witness_that_misses_a_round_restarts_the_count_unless_the_link_is_lossy(lossy, is_found):
    node = NodeA()
    silence(node, "c")
    node.round(node.syns(), lossy=lossy)
    silence(node, "b")
    for _ in range(SILENT_ROUNDS_LOSSY):
        node.round(silent="bc")
        node.round(node.syns("c"), silent="b")
    assert (B_IS_UNREACHABLE in node.sent) == is_found
