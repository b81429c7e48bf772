"""The kernel check before a suspect is declared dead."""

from typing import Any

import pytest

from memberlist.awareness import Awareness
from memberlist.broadcast import BroadcastQueue
from memberlist.effects import Cause, CheckLiveness, Effect, Endpoint, Left, Liveness, Notify
from memberlist.lag import LagGuard
from memberlist.members import Members
from memberlist.messages import Alive, Suspect
from memberlist.profiles import configured
from memberlist.suspicion_resolver import SuspicionResolver

VSN = bytes([1, 5, 2, 0, 0, 0])
X = Endpoint.of("192.0.2.100", 7946)


class Suspecting:
    """A member named "me" and members m0, m1, ...; m0 is accused."""

    def __init__(self, others: int = 4, profile: str = "subsecond", **settings: Any) -> None:
        config = configured(profile, "me", "192.0.2.1", **settings)
        self.lag = LagGuard()
        self.members = Members(config, 7946, BroadcastQueue(bytes_max=1000), Awareness(8))
        for number in range(others):
            self.members.alive(Alive(1, f"m{number}", bytes([192, 0, 2, 100 + number]), 7946, b"", VSN), 0.0)
        self.resolver = SuspicionResolver(config, self.members, self.lag)

    def accuse(self, *accusers: str, at: float = 10.0) -> None:
        for accuser in accusers:
            self.members.suspect(Suspect(1, "m0", accuser), at)

    def until(self, limit: float) -> tuple[float, list[Effect]]:
        """Let time pass until something happens."""
        while (at := self.resolver.wake_at()) is not None and at <= limit:
            if effects := self.resolver.tick(at):
                return at, effects
        return limit, []

    def check(self, limit: float = 20.0) -> tuple[float, int]:
        """Wait for the next question to the kernel."""
        at, effects = self.until(limit)
        (check,) = effects
        assert isinstance(check, CheckLiveness)
        assert check.to == X
        return at, check.check


def left(effects: list[Effect]) -> Left:
    (effect,) = effects
    assert isinstance(effect, Notify)
    assert isinstance(effect.event, Left)
    assert (effect.event.cause, effect.event.by) == (Cause.FAILED, "me")
    return effect.event


def test_silent_host_check_adds_no_delay() -> None:
    me = Suspecting()
    me.accuse("me", "m1", "m2")
    at, check = me.check()
    assert at == pytest.approx(10.35)
    assert me.resolver.checked(check, Liveness.SILENT, at + 0.05 - 1e-9) == []
    at, effects = me.until(20.0)
    assert at == pytest.approx(10.4)
    left(effects)
    assert me.resolver.wake_at() is None


def test_stopped_process_is_rechecked_until_the_slow_limit() -> None:
    me = Suspecting()
    me.accuse("me", "m1", "m2")
    questions = 0
    while True:
        at, effects = me.until(30.0)
        if not isinstance(effects[0], CheckLiveness):
            break
        questions += 1
        assert me.resolver.checked(effects[0].check, Liveness.ANSWERED, at + 0.001) == []
    left(effects)
    assert at == pytest.approx(15.0)
    assert 30 <= questions <= 60


def test_host_checks_are_rarer_in_a_large_cluster() -> None:
    me = Suspecting(99)
    me.accuse("me", "m1", "m2")
    questions = 0
    while isinstance((found := me.until(30.0))[1][0], CheckLiveness):
        questions += 1
        me.resolver.checked(found[1][0].check, Liveness.ANSWERED, found[0])
    assert questions <= 7


def test_a_process_that_is_gone_is_declared_at_once_when_two_agree() -> None:
    me = Suspecting()
    me.accuse("me")
    suspicion = me.members.suspects()[0].suspicion
    assert suspicion is not None
    suspicion.process_gone = True
    assert me.until(10.3)[1] == []
    me.accuse("m1", at=10.3)
    at, effects = me.until(10.3)
    left(effects)
    assert at <= 10.3


def test_one_accuser_suffices_with_two_members() -> None:
    me = Suspecting(1)
    me.accuse("me")
    at, check = me.check()
    assert at == pytest.approx(10.35)
    left(me.resolver.checked(check, Liveness.REFUSED, at + 0.001))


def test_missing_check_result_counts_as_silence() -> None:
    me = Suspecting()
    me.accuse("me", "m1", "m2")
    asked, _ = me.check()
    at, effects = me.until(20.0)
    left(effects)
    assert at == pytest.approx(asked + 0.1)


def test_check_during_a_stall_is_repeated() -> None:
    me = Suspecting()
    me.accuse("me", "m1", "m2")
    at, check = me.check()
    me.resolver.checked(check, Liveness.SILENT, at + 0.049)
    me.lag.served(at + 0.01, at + 0.048, interval_s=0.1, worth_noting_s=0.01)
    again, second = me.check()
    assert second != check
    left(me.resolver.checked(second, Liveness.SILENT, again + 0.05))


def test_no_deaths_while_verdicts_are_suspended() -> None:
    me = Suspecting()
    me.accuse("me", "m1", "m2")
    me.lag.judging_from = 12.0
    at, check = me.check()
    assert at == pytest.approx(11.95)
    assert me.resolver.checked(check, Liveness.SILENT, at + 0.049) == []
    assert me.until(20.0)[0] == pytest.approx(12.0)


def test_a_second_hand_suspicion_leaves_the_verdict_to_the_accusers() -> None:
    me = Suspecting()
    me.accuse("m1", "m2", "m3")
    at, _ = me.check()
    assert at == pytest.approx(10.45)


def test_packet_from_a_suspect_delays_its_death_by_one_probe() -> None:
    me = Suspecting()
    me.accuse("me", "m1", "m2")
    suspicion = me.members.suspects()[0].suspicion
    assert suspicion is not None
    suspicion.process_gone = True
    suspicion.heard(10.3, 0.3)
    assert not suspicion.process_gone
    at, _ = me.check()
    assert at == pytest.approx(10.55)


def test_a_refuted_suspicions_check_is_forgotten() -> None:
    me = Suspecting()
    me.accuse("me", "m1", "m2")
    at, check = me.check()
    me.members.alive(Alive(2, "m0", X.address.packed, 7946, b"", VSN), at)
    me.resolver.tick(at)
    assert me.resolver.checked(check, Liveness.SILENT, at + 0.05) == []
    assert me.resolver.wake_at() is None
    me.members.suspect(Suspect(2, "m0", "me"), 30.0)
    assert me.resolver.checked(check, Liveness.REFUSED, 30.1) == []


def test_timeout_alone_decides_without_kernel_check() -> None:
    me = Suspecting(profile="balanced")
    me.accuse("me", "m1", "m2")
    at, effects = me.until(20.0)
    assert at == pytest.approx(12.0)
    left(effects)


def test_two_watchers_start_the_refutation_window() -> None:
    me = Suspecting(profile="ring")
    me.accuse("me")
    me.accuse("m1", at=10.06)
    at, check = me.check()
    assert at == pytest.approx(10.16)
    me.resolver.checked(check, Liveness.SILENT, 10.209)
    assert me.until(20.0)[0] == pytest.approx(10.21)
