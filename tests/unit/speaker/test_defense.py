"""Claims of owned IPs by other hosts, in virtual time: when they are defended against and when reported."""

from __future__ import annotations

from ipaddress import IPv4Address
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from config.model import IPAddress, NodeName
from speaker.decide.world import Speakers
from speaker.layer2.defense import (
    CLAIMANTS_MAX,
    DEFEND_INTERVAL_S,
    FOREIGN_AFTER_S,
    FORGET_S,
    MEMBER_DEFEND_INTERVAL_S,
    REPORT_INTERVAL_S,
    SETTLE_S,
    SPEAKER_REPORT_AFTER_S,
    ConflictReport,
    Defend,
    Defense,
    Effect,
)
from tests.support.builders_speaker import OTHER_MAC, VIP, nodes

STRANGER = OTHER_MAC
OURS = bytes.fromhex("0200000000bb")
A, B = NodeName("a"), NodeName("b")


def claim(claims: Defense, now: float, mac: bytes = STRANGER, address: IPAddress = VIP) -> list[Effect]:
    claims.claimed(address, mac, "eth0", now)
    return claims.tick(now)


def observe(claims: Defense, speakers: Speakers, now: float) -> list[Effect]:
    claims.observe(speakers, now)
    return claims.tick(now)


def settled(claims: Defense) -> list[Effect]:
    """What is done at the next deadline."""
    at = claims.wake_at()
    return [] if at is None else claims.tick(at)


def test_foreign_claim_is_defended_and_reported_after_delay() -> None:
    claims = Defense(A)
    assert claim(claims, 1.0) == []
    assert claims.wake_at() == 1.0 + SETTLE_S
    assert settled(claims) == [Defend(VIP)]
    assert claims.wake_at() == 1.0 + SETTLE_S + FOREIGN_AFTER_S
    assert settled(claims) == [ConflictReport(VIP, STRANGER, "eth0", None, 1, 1)]
    assert claims.wake_at() is None


def test_late_identified_speaker_is_not_foreign() -> None:
    claims = Defense(A)
    claim(claims, 1.0, OURS)
    assert settled(claims) == [Defend(VIP)]
    observe(claims, Speakers(nodes("a b"), macs={B: [OURS]}), 2.0)
    assert settled(claims) == []
    assert claims.wake_at() is None


def test_a_speakers_claim_within_the_interval_is_answered_at_its_end() -> None:
    claims = Defense(A)
    observe(claims, Speakers(nodes("a b"), macs={B: [OURS]}), 0.0)
    claim(claims, 1.0, OURS)
    assert settled(claims) == [Defend(VIP)]
    claim(claims, 1.5, OURS)
    assert claims.tick(1.5 + SETTLE_S) == []
    assert claims.tick(1.0 + SETTLE_S + MEMBER_DEFEND_INTERVAL_S) == [Defend(VIP)]
    assert claims.wake_at() is None


def test_a_lost_speakers_last_claim_is_answered_late_but_its_answer_to_that_is_not() -> None:
    claims = Defense(A)
    observe(claims, Speakers(nodes("a"), macs={B: [OURS]}), 0.0)
    defended_at = []
    for step in range(240):
        now = step / 4
        effects = claim(claims, now, OURS) if now in {1, 2, 12} else claims.tick(now)
        if Defend(VIP) in effects:
            defended_at.append(now)
    assert defended_at == [1.25, 11.25]
    assert claims.wake_at() is None


def test_released_ip_is_not_defended() -> None:
    claims = Defense(A)
    for wait_s in (0.1, SETTLE_S):
        claim(claims, 1.0)
        claims.tick(1.0 + wait_s)
        claims.forget({VIP})
        assert claims.tick(1.0 + wait_s) == []
        assert claims.wake_at() is None
        assert claims.conflicts(1.0 + wait_s) == {}


@pytest.mark.rfc("5227", "2.4")
def test_defense_and_reports_are_rate_limited() -> None:
    claims, effects, now = Defense(A), list[tuple[float, Effect]](), 0.0
    while now < REPORT_INTERVAL_S + DEFEND_INTERVAL_S:
        effects += [(now, one) for one in claim(claims, now)]
        now += 0.1
    defences = [at for at, one in effects if isinstance(one, Defend)]
    assert len(defences) == (REPORT_INTERVAL_S + DEFEND_INTERVAL_S) / DEFEND_INTERVAL_S
    assert all(b - a >= DEFEND_INTERVAL_S for a, b in pairwise(defences))
    assert len([one for _, one in effects if isinstance(one, ConflictReport)]) == 2


def test_member_claim_is_defended_sooner() -> None:
    claims = Defense(A)
    observe(claims, Speakers(nodes("a b"), macs={B: [OURS]}), 0.0)
    for second in (0.0, MEMBER_DEFEND_INTERVAL_S):
        claim(claims, second, OURS)
        assert settled(claims) == [Defend(VIP)]


def test_partitioned_speaker_gets_foreign_rate_limit() -> None:
    claims = Defense(A)
    observe(claims, Speakers(nodes("a"), macs={B: [OURS]}), 0.0)
    claim(claims, 0.0, OURS)
    assert settled(claims) == [Defend(VIP)]
    claim(claims, MEMBER_DEFEND_INTERVAL_S, OURS)
    assert settled(claims) == []


@pytest.mark.parametrize("members", ["a b", "a"])
def test_only_persistent_speaker_claim_is_reported(members: str) -> None:
    """Old and new owners overlap for a moment in every rollout, and one after the other."""
    claims = Defense(A)
    observe(claims, Speakers(nodes(members), macs={B: [OURS]}), 0.0)

    def reports_between(first_s: float, last_s: float) -> list[Effect]:
        effects: list[Effect] = []
        for step in range(int((last_s - first_s) / SPEAKER_REPORT_AFTER_S * 4) + 1):
            effects += claim(claims, first_s + step * SPEAKER_REPORT_AFTER_S / 4, OURS)
            effects += settled(claims)
        return [effect for effect in effects if isinstance(effect, ConflictReport)]

    assert reports_between(0.0, SPEAKER_REPORT_AFTER_S * 3 / 4) == []
    assert reports_between(100.0, 100.0 + SPEAKER_REPORT_AFTER_S * 3 / 4) == []
    assert reports_between(200.0, 200.0 + SPEAKER_REPORT_AFTER_S) == [ConflictReport(VIP, OURS, "eth0", B, 13, 13)]


def test_each_claimant_is_reported_and_counted() -> None:
    claims = Defense(A)
    claim(claims, 1.0)
    claim(claims, 1.01, OURS)
    claim(claims, 1.02)
    assert settled(claims) == [Defend(VIP)]
    assert settled(claims) == [ConflictReport(VIP, OURS, "eth0", None, 1, 1), ConflictReport(VIP, STRANGER, "eth0", None, 2, 2)]
    shown = claims.conflicts(2.0)[VIP]
    assert {mac: one.count for mac, one in shown.items()} == {STRANGER: 2, OURS: 1}
    assert claims.conflicts(2.0 + FORGET_S) == {}


def test_claimant_table_is_bounded() -> None:
    claims = Defense(A)
    for index in range(1000):
        claim(claims, 1.0, b"\x02" + index.to_bytes(5, "big"))
    assert len(claims.conflicts(1.0)[VIP]) == CLAIMANTS_MAX


addresses = st.integers(1, 3).map(lambda last: IPv4Address("192.0.2.0") + last)


@given(st.lists(st.tuples(addresses, st.sampled_from([STRANGER, OURS]), st.floats(0, 3), st.booleans()), max_size=60))
def test_no_address_is_defended_more_often_than_the_limit(script: list[tuple[IPv4Address, bytes, float, bool]]) -> None:
    claims, now = Defense(A), 0.0
    defended: dict[IPAddress, float] = {}

    def check(effects: list[Effect], at: float) -> None:
        for one in effects:
            if isinstance(one, Defend):
                assert at - defended.get(one.address, float("-inf")) >= DEFEND_INTERVAL_S
                defended[one.address] = at

    for address, mac, wait, lost in script:
        while (at := claims.wake_at()) is not None and at <= now + wait:
            check(claims.tick(at), at)
        now += wait
        if lost:
            defended.pop(address, None)
            claims.forget({address})
        check(claim(claims, now, mac, address), now)


@pytest.mark.parametrize(("claiming_s", "reports"), [(5, 0), (30, 1)])
def test_beside_metallb_an_unknown_mac_is_foreign_only_if_it_keeps_claiming(claiming_s: int, reports: int) -> None:
    claims = Defense(A)
    effects = observe(claims, Speakers(nodes("a b metallb"), macs={B: [OURS]}), 0.0)
    for second in range(claiming_s + 1):
        effects += claim(claims, second) + claims.tick(second + SETTLE_S)
    effects += observe(claims, Speakers(nodes("a b"), macs={B: [OURS]}), claiming_s + 1)  # Its node is migrated next.
    effects += claims.tick(claiming_s + 2 * FOREIGN_AFTER_S)
    assert Defend(VIP) in effects
    assert sum(isinstance(one, ConflictReport) for one in effects) == reports


def test_each_claim_is_new_in_one_report() -> None:
    claims, effects = Defense(A), list[Effect]()
    for second in range(100):
        effects += claim(claims, second) + claims.tick(second + SETTLE_S)
    first, second_report = (one for one in effects if isinstance(one, ConflictReport))
    assert first.new + second_report.new == second_report.count


@pytest.mark.parametrize(("after_s", "reports"), [(0.1, 0), (60.0, 1)])
def test_a_metallb_speaker_that_announces_after_leaving_memberlist_is_not_foreign(after_s: float, reports: int) -> None:
    claims = Defense(A)
    observe(claims, Speakers(nodes("a metallb")), 0.0)
    observe(claims, Speakers(nodes("a")), 100.0)
    claim(claims, 100.0 + after_s)
    assert settled(claims) == [Defend(VIP)]
    assert len(settled(claims)) == reports
