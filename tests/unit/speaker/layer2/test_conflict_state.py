"""Which IPs are held back for conflict detection, and which never are.

The decisions come from the real decide() and admit().
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace

import pytest

from config.model import Config, IPAddress, NodeName
from speaker.admission.conflict_state import REPROBE_AFTER_S, REUSE_WINDOW_S, ConflictState
from speaker.decide.admission import Facts, admit, apply_verdicts
from speaker.decide.plan import Decision, Plan, decide
from speaker.decide.reason import Reason
from speaker.decide.world import Service, World
from speaker.layer2.probe.arp_probe import ProbeResult, Reply
from tests.support.builders_speaker import ETH0, OTHER_MAC, VIP, a_config, a_pool, a_service, a_world

ASKING = a_config()
OPTED_OUT = a_config(pools=(replace(a_pool(), conflict_detection=False),))
STRANGER = (Reply(OTHER_MAC, ETH0, 0.1),)


@dataclass
class Node:
    """A node with its conflict state; by default the winner for 192.0.2.10 among a, b and c."""

    me: str = "a"
    config: Config = ASKING
    plan: Plan = field(default_factory=Plan)
    now: float = 0.0
    unused: bool = False
    machine: ConflictState = field(init=False)

    def __post_init__(self) -> None:
        self.machine = ConflictState(NodeName(self.me))

    def sees(self, *services: Service, names: str = "a") -> Decision | None:
        """The decision for the first Service after a sync with only these Services."""
        world: World = a_world(names, *services, me=self.me, config=self.config)
        self.machine.sync(self.config, world.services)
        for address in {one.addresses[0] for one in self.plan.decisions.values()} - world.sharers.keys():
            self.machine.release(address, self.now, revoked=self.unused)
        for service in services:
            election, (address,) = decide(service, world), service.addresses
            if self.machine.covers(address):
                answering = bool(self.plan.services_at(address))
                self.machine.follow(address, election.winner, self.now, answering=answering, unused=self.unused)
            verdict = admit(address, [election], world, Facts(conflict_probe=self.machine.result(address)), self.now)
            if verdict.reason is Reason.ASKING_FIRST:
                self.machine.set_probe(address, election.announce.interfaces)
            self.plan.adopt(apply_verdicts(election, {address: verdict}, None))
        for key in self.plan.decisions.keys() - world.services.keys():
            self.plan.forget(key)
        return self.plan.decisions.get(services[0].key) if services else None

    def asks(self) -> dict[IPAddress, bool]:
        """The probes started or cancelled since the last call."""
        return {address: bool(on) for address, on in self.machine.take_probe_changes().items()}

    def hears(self, *replies: Reply, now: float = 10) -> None:
        self.machine.handle(ProbeResult(VIP, replies), now)


@pytest.fixture
def node() -> Node:
    """A speaker that has run for a while without any Service."""
    made = Node()
    made.sees()
    return made


def reason(decision: Decision | None) -> Reason:
    assert decision is not None
    assert (decision.announce is not None) == (decision.reason is Reason.WON_ELECTION)
    return decision.reason


def test_new_ip_is_announced_after_unanswered_probes(node: Node) -> None:
    assert reason(node.sees(a_service())) is Reason.ASKING_FIRST
    assert node.asks() == {VIP: True}
    assert reason(node.sees(a_service())) is Reason.ASKING_FIRST
    assert node.asks() == {}
    node.hears()
    assert reason(node.sees(a_service())) is Reason.WON_ELECTION
    assert (node.asks(), node.machine.taken) == ({}, {})


def test_conflicting_ip_is_withheld_and_reprobed(node: Node) -> None:
    node.sees(a_service())
    node.asks()
    node.hears(*STRANGER)
    web = node.sees(a_service())
    assert reason(web) is Reason.ADDRESS_TAKEN
    assert web is not None
    assert web.detail.startswith("02:00:00:00:00:aa has 192.0.2.10")
    assert node.machine.wake_at() == 10 + REPROBE_AFTER_S
    node.machine.tick(10 + REPROBE_AFTER_S)
    assert (node.asks(), node.machine.wake_at()) == ({VIP: True}, None)
    node.hears(now=400)
    assert reason(node.sees(a_service())) is Reason.WON_ELECTION
    assert node.machine.taken == {}


@pytest.mark.parametrize(("count", "wait_s"), [(3, 30), (50, 300)])
def test_many_conflicts_are_reprobed_less_often(node: Node, count: int, wait_s: float) -> None:
    for number in reversed(range(count)):
        node.machine.handle(ProbeResult(VIP + number, STRANGER), 0)
    assert node.machine.taken[VIP].reprobe_at == wait_s


def test_conflict_is_remembered_after_reallocation(node: Node) -> None:
    node.sees(a_service())
    node.hears(*STRANGER)
    assert reason(node.sees(a_service(address="192.0.2.11"))) is Reason.ASKING_FIRST
    assert list(node.machine.taken) == [VIP]
    assert reason(node.sees(a_service("new"), a_service(address="192.0.2.11"))) is Reason.ADDRESS_TAKEN


def test_existing_ip_is_announced_at_startup() -> None:
    node = Node()
    assert reason(node.sees(a_service())) is Reason.WON_ELECTION
    assert node.asks() == {}


def test_takeover_skips_probing() -> None:
    winner = decide(a_service(), a_world("a b", config=ASKING)).winner
    node = Node("a" if winner == "b" else "b")
    node.sees(names="a b")
    assert reason(node.sees(a_service(), names="a b")) is Reason.LOST_ELECTION
    assert reason(node.sees(a_service(), names=node.me)) is Reason.WON_ELECTION
    assert node.asks() == {}


def test_endpoint_and_sharer_changes_skip_probing(node: Node) -> None:
    assert reason(node.sees(a_service(ready_on=""))) is Reason.NO_READY_ENDPOINT
    assert reason(node.sees(a_service())) is Reason.ASKING_FIRST
    node.hears()
    assert reason(node.sees(a_service())) is Reason.WON_ELECTION
    assert reason(node.sees(a_service(ready_on=""))) is Reason.NO_READY_ENDPOINT
    assert reason(node.sees(a_service())) is Reason.WON_ELECTION
    assert reason(node.sees(a_service("other"), a_service())) is Reason.WON_ELECTION
    assert reason(node.sees(a_service("other"))) is Reason.WON_ELECTION


@pytest.mark.parametrize(("away_s", "expected"), [(REUSE_WINDOW_S, Reason.WON_ELECTION), (601, Reason.ASKING_FIRST)])
def test_released_ip_is_reprobed_unless_reused_soon(node: Node, away_s: float, expected: Reason) -> None:
    node.sees(a_service())
    node.hears()
    node.now = 10
    node.sees()
    node.now += away_s
    assert reason(node.sees(a_service("next"))) is expected


@pytest.mark.parametrize(("after_s", "expected"), [(1, Reason.ASKING_FIRST), (8, Reason.WON_ELECTION)])
def test_reused_ip_is_probed_if_previous_winner_may_not_have_announced(after_s: float, expected: Reason) -> None:
    winner = decide(a_service(), a_world("a b", config=ASKING)).winner
    node = Node("a" if winner == "b" else "b")
    node.sees(names="a b")
    node.sees(a_service(), names="a b")
    node.now = after_s
    node.sees(names="a b")
    assert reason(node.sees(a_service("next"), names=node.me)) is expected


def test_reused_ip_is_probed_if_never_announced(node: Node) -> None:
    node.sees(a_service())
    node.sees()
    assert reason(node.sees(a_service("next"))) is Reason.ASKING_FIRST


def test_service_deletion_cancels_probe(node: Node) -> None:
    node.sees(a_service())
    node.asks()
    node.sees()
    assert node.asks() == {VIP: False}


def test_detection_off_or_enabled_later_keeps_announcements() -> None:
    node = Node(config=OPTED_OUT)
    node.sees()
    assert reason(node.sees(a_service())) is Reason.WON_ELECTION
    node.config = ASKING
    assert reason(node.sees(a_service())) is Reason.WON_ELECTION
    node.sees(a_service(), a_service("new", "192.0.2.11"))
    assert [str(one) for one in node.asks()] == ["192.0.2.11"]
    node.config = OPTED_OUT
    assert reason(node.sees(a_service("new", "192.0.2.11"))) is Reason.WON_ELECTION
    assert node.machine.taken == {}


def test_ip_seen_before_or_with_its_pool_is_new() -> None:
    elsewhere = a_config(pools=(a_pool("other", "198.51.100.0", "198.51.100.9"),))
    for first in ((), (a_service(),)):
        node = Node(config=elsewhere, unused=True)
        node.sees()
        node.sees(*first)
        node.config = ASKING
        assert reason(node.sees(a_service())) is Reason.ASKING_FIRST


def test_an_ip_in_service_is_not_probed_when_its_pool_is_recreated() -> None:
    node = Node()
    node.sees(a_service())
    node.config = a_config(pools=(a_pool("other", "198.51.100.0", "198.51.100.9"),))
    node.sees(a_service())
    node.config = ASKING
    assert reason(node.sees(a_service())) is Reason.WON_ELECTION


def test_an_ip_in_service_is_not_probed_when_it_passes_to_a_new_service(node: Node) -> None:
    node.sees(a_service(), names="b")
    node.unused = True
    assert reason(node.sees(a_service("heir"))) is Reason.WON_ELECTION


def test_a_starting_speaker_probes_an_ip_that_no_node_has_announced() -> None:
    node = Node(unused=True)
    assert reason(node.sees(a_service())) is Reason.ASKING_FIRST
    node.hears()
    assert reason(node.sees(a_service())) is Reason.WON_ELECTION


@pytest.mark.parametrize("revoked", [False, True])
def test_an_ip_that_the_previous_winner_never_announced_is_probed(node: Node, *, revoked: bool) -> None:
    node.unused = True
    node.sees(a_service(), names="b")
    node.now = 20
    if revoked:
        node.sees()
    assert reason(node.sees(a_service())) is Reason.ASKING_FIRST
    node.hears(*STRANGER)
    assert reason(node.sees(a_service())) is Reason.ADDRESS_TAKEN


def test_an_ip_that_this_node_announces_is_not_withdrawn_because_the_condition_lags() -> None:
    node = Node()
    node.sees(a_service())
    node.unused = True
    assert reason(node.sees(a_service())) is Reason.WON_ELECTION
