"""Joining at startup, and holding back announcements until then. Runs on a virtual clock."""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Mapping
from ipaddress import ip_address

import pytest

from config.model import IPAddress, NodeName
from speaker.gossip.joining import (
    ALONE_S,
    IN_FLIGHT_MAX,
    JOIN_WAIT_MAX_S,
    LOST_FOR_S,
    LOST_JOIN_TIMEOUT_S,
    LOST_RETRY_S,
    OTHERS_OFF_WAIT_S,
    REJOIN_S,
    RETRY_S,
    SETTLE_S,
    Effect,
    Join,
    JoinState,
    ReleaseCause,
    Released,
)
from tests.support.builders_speaker import nodes


def seeded(seed: int = 1) -> random.Random:
    return random.Random(seed)  # noqa: S311  (whom to ask, not a secret)


def address(name: str) -> IPAddress:
    """The address of a speaker Pod on node a, b, c and so on."""
    return ip_address(f"192.0.2.{ord(name) - ord('a') + 1}")


def pods(names: str) -> dict[IPAddress, NodeName]:
    return {address(name): NodeName(name) for name in names.split()}


def join(names: str) -> Join:
    return Join(tuple(address(name) for name in names.split()))


def causes(effects: list[Effect]) -> list[ReleaseCause]:
    return [one.cause for one in effects if isinstance(one, Released)]


def until(machine: JoinState, end: float) -> Mapping[float, list[Effect]]:
    """Run the timers up to `end` and return their effects."""
    seen: dict[float, list[Effect]] = {}
    while (at := machine.wake_at()) is not None and at <= end:
        effects = machine.tick(at)
        if not effects and machine.wake_at() == at:
            raise AssertionError(f"nothing is due at {at}, yet tick is asked for again")
        if effects:
            seen[round(at, 3)] = effects
    return seen


def test_nothing_is_announced_before_the_pods_are_known() -> None:
    machine = JoinState(seeded())
    assert machine.wake_at() is None
    assert machine.tick(100.0) == []
    assert "not listed" in machine.join_wait


def test_listed_pods_are_contacted_in_parallel() -> None:
    assert JoinState(seeded()).pods_listed(pods("b c"), 0.0) == [join("b c")]


def test_released_when_all_seeds_answer() -> None:
    machine = JoinState(seeded())
    machine.pods_listed(pods("b c"), 0.0)
    machine.members_changed(nodes("a b c"), 0.01)
    assert machine.join_ended(address("b"), 0.01, answered=True) == []
    assert "none has been joined" in machine.join_wait
    assert causes(machine.join_ended(address("c"), 0.02, answered=True)) == [ReleaseCause.JOINED]
    assert machine.join_wait == ""


def test_a_dead_pod_does_not_hold_up_a_join_that_succeeded() -> None:
    machine = JoinState(seeded())
    machine.pods_listed(pods("b c"), 0.0)
    machine.join_ended(address("b"), 0.01, answered=True)
    assert [causes(effects) for effects in until(machine, 1.0).values()] == [[ReleaseCause.JOINED]]
    assert machine.join_wait == ""
    assert round(0.01 + SETTLE_S, 3) == 0.06


def test_failed_attempts_are_repeated_until_one_succeeds() -> None:
    machine = JoinState(seeded())
    machine.pods_listed(pods("b"), 0.0)
    assert machine.join_ended(address("b"), 0.5, answered=False) == []
    assert until(machine, 2.0) == {0.5 + RETRY_S: [join("b")]}
    assert causes(machine.join_ended(address("b"), 2.0, answered=True)) == [ReleaseCause.JOINED]


def test_join_wait_ends_after_15_seconds() -> None:
    machine = JoinState(seeded())
    assert machine.pods_listed(pods("b"), 5.0) == [join("b")]
    happened = until(machine, 60.0)
    assert [(at, causes(effects)) for at, effects in happened.items()] == [
        (5.0 + JOIN_WAIT_MAX_S, [ReleaseCause.NOBODY_ANSWERED])
    ]
    released = happened[20.0][0]
    assert isinstance(released, Released)
    assert "1 speaker Pods are listed, none answered" in released.detail


def test_join_wait_is_short_if_the_other_nodes_may_be_off() -> None:
    machine = JoinState(seeded())
    machine.pods_listed(pods("b c"), 5.0, may_be_off=True)
    happened = {at: causes(effects) for at, effects in until(machine, 60.0).items()}
    assert happened == {5.0 + OTHERS_OFF_WAIT_S: [ReleaseCause.OTHERS_OFF]}


def test_nodes_that_may_be_off_are_waited_for_once_one_has_joined() -> None:
    machine = JoinState(seeded())
    machine.pods_listed(pods("b c"), 0.0, may_be_off=True)
    machine.members_changed(nodes("a b"), 0.25, forming=True)
    happened = {at: causes(effects) for at, effects in until(machine, 60.0).items()}
    assert happened == {0.25 + ALONE_S: [ReleaseCause.JOINED]}


def test_retries_continue_after_timeout() -> None:
    machine = JoinState(seeded())
    machine.pods_listed(pods("b"), 0.0)
    until(machine, 16.0)
    machine.join_ended(address("b"), 16.0, answered=False)
    assert until(machine, 17.5) == {16.0 + RETRY_S: [join("b")]}


def test_a_lone_speaker_waits_three_seconds() -> None:
    machine = JoinState(seeded())
    assert machine.pods_listed(pods(""), 1.0) == []
    assert "no other speaker Pod" in machine.join_wait
    assert machine.pods_listed(pods(""), 2.0) == []
    assert {at: causes(effects) for at, effects in until(machine, 10.0).items()} == {1.0 + ALONE_S: [ReleaseCause.ALONE]}
    assert machine.wake_at() is None


def test_a_pod_that_appears_meanwhile_is_joined_first() -> None:
    machine = JoinState(seeded())
    machine.pods_listed(pods(""), 0.0)
    assert machine.pods_listed(pods("b"), 2.0) == [join("b")]
    assert until(machine, 16.9) == {}
    assert causes(machine.join_ended(address("b"), 16.9, answered=True)) == [ReleaseCause.JOINED]


def test_pods_that_vanish_start_the_wait_of_a_lone_speaker() -> None:
    machine = JoinState(seeded())
    machine.pods_listed(pods("b"), 0.0)
    machine.pods_listed(pods(""), 10.0)
    machine.join_ended(address("b"), 10.5, answered=False)
    assert [(at, causes(effects)) for at, effects in until(machine, 20.0).items()] == [(13.0, [ReleaseCause.ALONE])]


def test_inbound_joins_from_all_peers_release() -> None:
    machine = JoinState(seeded())
    machine.pods_listed(pods("b"), 0.0)
    machine.join_ended(address("b"), 0.1, answered=False)
    assert causes(machine.members_changed(nodes("a b"), 0.5)) == [ReleaseCause.JOINED]


def test_inbound_join_from_one_peer_does_not_release() -> None:
    machine = JoinState(seeded())
    machine.pods_listed(pods("b c"), 0.0)
    assert machine.members_changed(nodes("a c"), 0.5) == []
    assert machine.join_wait


def a_joined_machine() -> JoinState:
    machine = JoinState(seeded())
    machine.pods_listed(pods("b c"), 0.0)
    machine.members_changed(nodes("a b c"), 0.0)
    for name in "bc":
        machine.join_ended(address(name), 0.0, answered=True)
    return machine


def test_missing_pods_are_retried_every_minute() -> None:
    machine = a_joined_machine()
    assert until(machine, REJOIN_S * 2.5) == {}
    machine.pods_listed(pods("b c d"), 155.0)
    machine.join_ended(address("d"), 156.0, answered=False)
    assert until(machine, 156.0 + REJOIN_S) == {156.0 + REJOIN_S: [join("d")]}
    machine.join_ended(address("d"), 220.0, answered=False)
    assert until(machine, 285.0) == {220.0 + REJOIN_S: [join("d")]}


def test_new_pod_is_contacted_at_once() -> None:
    machine = a_joined_machine()
    assert machine.pods_listed(pods("b c d"), 10.0) == [join("d")]


def test_deleted_pod_is_not_contacted() -> None:
    machine = a_joined_machine()
    machine.members_changed(nodes("a b"), 10.0)
    assert machine.pods_listed(pods("b"), 11.0) == []
    assert until(machine, 130.0) == {}


def test_no_concurrent_joins_to_one_pod() -> None:
    machine = JoinState(seeded())
    machine.pods_listed(pods("b"), 0.0)
    assert machine.pods_listed(pods("b c"), 0.1) == [join("c")]


def test_lost_member_is_retried_until_it_returns() -> None:
    joining = JoinState(seeded())
    joining.pods_listed({address("b"): NodeName("b")}, 0.0)
    joining.members_changed(nodes("a b"), 0.1)
    joining.join_ended(address("b"), 0.1, answered=True)
    assert joining.members_changed(nodes("a"), 10.0) == []
    asked, now = [], 10.0
    while now < 20.0:
        at = joining.wake_at()
        assert at is not None
        now = at
        for effect in joining.tick(now):
            assert effect == Join((address("b"),), LOST_JOIN_TIMEOUT_S)
            asked.append(now)
            now += LOST_JOIN_TIMEOUT_S
            joining.join_ended(address("b"), now, answered=False)
    assert asked[0] == 10.0 + LOST_RETRY_S
    assert len(asked) == math.ceil(10 / (LOST_RETRY_S + LOST_JOIN_TIMEOUT_S))
    joining.members_changed(nodes("a b"), now)
    at = joining.wake_at()
    assert at is not None
    assert joining.tick(at) == []
    assert joining.wake_at() == at + REJOIN_S


@pytest.mark.parametrize(("left", "pause_s"), [("a c", REJOIN_S), ("a", LOST_RETRY_S)])
def test_only_a_majority_backs_off(left: str, pause_s: float) -> None:
    joining = JoinState(seeded())
    joining.members_changed(nodes("a b c"), 0.0)
    joining.pods_listed({address(name): NodeName(name) for name in "bc"}, 0.0)
    joining.join_ended(address("b"), 0.1, answered=True)
    joining.members_changed(nodes(left), 10.0)
    late = 10.0 + LOST_FOR_S + 1.0
    (join,) = joining.tick(late)
    for seed in join.seeds:
        joining.join_ended(seed, late + 3.0, answered=False)
    assert joining.wake_at() == late + 3.0 + pause_s


class Site:
    """A starting speaker among many listed Pods. Some answer after a delay, and report each other as members."""

    def __init__(self, count: int, answers: Callable[[int], bool]) -> None:
        self.pods = {ip_address(f"10.0.{number // 250}.{number % 250}"): NodeName(f"n{number}") for number in range(count)}
        self.up = {address for number, address in enumerate(self.pods) if answers(number)}
        self.machine = JoinState(seeded())
        self.open: dict[IPAddress, float] = {}
        self.most_open, self.asked = 0, 0
        self.released: tuple[float, ReleaseCause] | None = None

    def run(self, end: float) -> None:
        self.take(self.machine.pods_listed(self.pods, 0.0), 0.0)
        while self.released is None:
            at = min((time for time in (self.machine.wake_at(), *self.open.values()) if time is not None), default=end)
            assert at < end, "it never announces"
            self.take(self.machine.tick(at), at)
            for seed in [seed for seed, due in self.open.items() if due <= at]:
                del self.open[seed]
                if seed in self.up:
                    self.machine.members_changed(frozenset({NodeName("me"), *(self.pods[up] for up in self.up)}), at)
                self.take(self.machine.join_ended(seed, at, answered=seed in self.up), at)

    def take(self, effects: list[Effect], now: float) -> None:
        for effect in effects:
            if isinstance(effect, Join):
                self.open |= {seed: now + (0.01 if seed in self.up else effect.limit_s) for seed in effect.seeds}
                self.asked += len(effect.seeds)
                self.most_open = max(self.most_open, len(self.open))
            else:
                self.released = (now, effect.cause)


def test_many_silent_pods_are_tried_in_batches() -> None:
    site = Site(1500, lambda _: False)
    site.run(60.0)
    assert site.released == (JOIN_WAIT_MAX_S, ReleaseCause.NOBODY_ANSWERED)
    assert site.asked >= 1500
    assert site.most_open <= IN_FLIGHT_MAX


def test_many_live_pods_need_few_joins() -> None:
    site = Site(1500, lambda _: True)
    site.run(60.0)
    assert site.released is not None
    assert site.released[0] < 1.0
    assert site.asked <= 16


def test_few_live_pods_among_many_are_found_quickly() -> None:
    site = Site(1500, lambda number: number % 50 == 0)
    site.run(60.0)
    assert site.released is not None
    assert site.released[1] is ReleaseCause.JOINED
    assert site.released[0] < 5.0


def test_a_speaker_that_was_alone_asks_the_first_member_that_returns() -> None:
    state = JoinState(seeded())
    state.members_changed(nodes("a b"), 0.0)
    state.pods_listed(pods("b"), 0.0)
    state.members_changed(nodes("a"), 10.0)
    assert join("b") in state.members_changed(nodes("a b"), 10.1)
