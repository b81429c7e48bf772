"""Session health over time: reports, diagnosis times and likely causes."""

from __future__ import annotations

import struct
from ipaddress import ip_address
from itertools import pairwise

import pytest
from msgspec.structs import replace

from config.model import PeerName
from speaker.bgp.exabgp import liveness, reasons
from speaker.bgp.exabgp.api import PeerOpen
from speaker.bgp.exabgp.reasons import describe_down_reason
from speaker.bgp.losses import Losses
from speaker.bgp.model import Neighbor
from speaker.bgp.notifications import CODES, SUBCODES, meaning
from speaker.bgp.sessions import probe
from speaker.bgp.sessions.health import (
    DIAGNOSIS_INTERVAL_S,
    FIRST_DIAGNOSIS_S,
    PEER_REQUIRES_GTSM,
    REPORT_AFTER_S,
    REPORT_INTERVAL_S,
    UNANSWERED_AFTER_S,
    ConnectResult,
    Diagnose,
    Established,
    SessionHealth,
    SessionLost,
    SessionSnapshot,
    cause_of_loss,
    likely_cause,
)
from speaker.bgp.sessions.probe import md5_key
from speaker.bgp.state import NeighborState
from tests.support.speaker.bgp.neighbors import ROUTER

PEER = PeerName("router")
DOWN, UP = SessionSnapshot(up=False), SessionSnapshot(up=True, established=1)


def test_each_session_transition_is_reported() -> None:
    health = SessionHealth()
    assert health.update({PEER: DOWN}, 0.0) == []
    assert health.update({PEER: UP}, 1.0) == [Established(PEER)]
    assert health.update({PEER: UP}, 2.0) == []
    assert health.wake_at() is None
    assert health.update({PEER: SessionSnapshot(up=False, established=1, reason="x")}, 61.0) == [SessionLost(PEER, 60.0, "x")]
    assert health.update({PEER: SessionSnapshot(up=True, established=2)}, 62.0) == [Established(PEER)]


def test_flap_between_snapshots_is_reported() -> None:
    health = SessionHealth()
    health.update({PEER: UP}, 0.0)
    assert health.update({PEER: SessionSnapshot(up=True, established=2)}, 5.0) == [
        SessionLost(PEER, 5.0, ""),
        Established(PEER),
    ]


def test_down_session_is_diagnosed_more_often_than_reported() -> None:
    health = SessionHealth()
    health.update({PEER: DOWN}, 0.0)
    due: list[float] = []
    looked: list[float] = []
    while (now := health.wake_at() or 0.0) < REPORT_AFTER_S + REPORT_INTERVAL_S + DIAGNOSIS_INTERVAL_S:
        (effect,) = health.update({PEER: DOWN}, now)
        assert isinstance(effect, Diagnose)
        assert effect.down_s == now
        looked.append(now)
        due += [now] if effect.report_due else []
    assert looked[0] == FIRST_DIAGNOSIS_S
    assert {later - earlier for earlier, later in pairwise(looked)} == {DIAGNOSIS_INTERVAL_S}
    assert [REPORT_AFTER_S <= due[0] < REPORT_AFTER_S + DIAGNOSIS_INTERVAL_S, len(due)] == [True, 2]


def test_session_loss_resets_the_report_delay() -> None:
    health = SessionHealth()
    health.update({PEER: UP}, 0.0)
    health.update({PEER: SessionSnapshot(up=False, established=1)}, 1000.0)
    assert health.wake_at() == 1000.0 + FIRST_DIAGNOSIS_S
    assert health.update({}, 2000.0) == []
    assert health.wake_at() is None


PLAIN = replace(ROUTER, outgoing_ttl=1)
GTSM = replace(ROUTER, outgoing_ttl=255, incoming_ttl=255)
WITH_PASSWORD = replace(ROUTER, password="x")
OPEN = PeerOpen(ROUTER.key, 65001, "192.0.2.1", 90, None)


def state(reason: str = "", said: PeerOpen | None = None, established: int = 0) -> NeighborState:
    return NeighborState(ROUTER, {}, down_reason=reason, peer=said, established=established)


@pytest.mark.parametrize(
    ("neighbor", "answer", "known", "words"),
    [
        (PLAIN, ConnectResult.REFUSED, state(), "connection refused on port 179"),
        (PLAIN, ConnectResult.UNREACHABLE, state("closing connection"), "host unreachable"),
        (PLAIN, ConnectResult.IMPOSSIBLE, state(), "this node cannot connect"),
        (PLAIN, ConnectResult.SILENT, state(), "requires a password"),
        (WITH_PASSWORD, ConnectResult.SILENT, state(), "the password (MD5) does not match"),
        (WITH_PASSWORD, ConnectResult.ACCEPTED_WITHOUT_PASSWORD, state(), "only without a password"),
        (PLAIN, ConnectResult.ACCEPTED_WITH_OTHER_TTL, state(), "responds only to TTL 255"),
        (GTSM, ConnectResult.ACCEPTED_WITH_OTHER_TTL, state(), "GTSM is not enabled"),
        (GTSM, ConnectResult.ACCEPTED, state("notification sent (5,1)"), "GTSM is not enabled"),
        (PLAIN, ConnectResult.ACCEPTED, state("closing connection", OPEN), "it requires GTSM"),
        (
            PLAIN,
            ConnectResult.ACCEPTED,
            state("notification sent (2,2)", replace(OPEN, asn=7)),
            "expected 65001, but the router uses 7",
        ),
        (
            PLAIN,
            ConnectResult.ACCEPTED,
            state("notification sent (2,2)", replace(OPEN, asn=65000)),
            "expected 65001, but the router uses 65000, which is the local ASN; myASN and peerASN may be swapped",
        ),
        (PLAIN, ConnectResult.ACCEPTED, state("notification received (2,2)", OPEN), "rejects this node's ASN 65000"),
        (
            PLAIN,
            ConnectResult.ACCEPTED,
            state("notification received (6,2)", OPEN),
            "the session was shut down by an administrator",
        ),
        (PLAIN, ConnectResult.ACCEPTED, state("closing connection", OPEN, 3), "address 192.0.2.10 is not configured"),
        (PLAIN, ConnectResult.ACCEPTED, state("closing connection"), "address 192.0.2.10 is not configured"),
        (PLAIN, ConnectResult.ACCEPTED, state("ExaBGP failed: exited with status 1"), "ExaBGP failed: exited"),
    ],
)
def test_the_likeliest_cause(neighbor: Neighbor, answer: ConnectResult, known: NeighborState, words: str) -> None:
    assert words in likely_cause(neighbor, answer, known)


@pytest.mark.parametrize("established", [0, 3])
@pytest.mark.parametrize("silence", sorted(reasons.SILENCES))
def test_the_nodes_own_timers_do_not_hide_gtsm(silence, established):
    stalled = replace(state(silence, OPEN, established), opening=True)
    assert likely_cause(PLAIN, ConnectResult.ACCEPTED, stalled) == PEER_REQUIRES_GTSM


def test_a_router_that_fell_silent_in_a_working_session_is_not_suspected_of_gtsm():
    assert "Hold Timer Expired" in likely_cause(PLAIN, ConnectResult.ACCEPTED, state(reasons.OWN_HOLD_TIMER, OPEN, 1))


def test_closed_connections_do_not_hide_why_the_router_ended_the_session():
    closed = replace(state(reasons.CLOSED, OPEN, 1), lost_reason="notification received (6,2)")
    assert "Administrative Shutdown" in likely_cause(PLAIN, ConnectResult.ACCEPTED, closed)


@pytest.mark.parametrize(
    ("neighbor", "reason", "lasted_s", "hold_time_s", "suspects_gtsm"),
    [
        (PLAIN, reasons.OWN_HOLD_TIMER, 3.8, 3, True),
        (PLAIN, reasons.UNANSWERED, 9, 90, True),
        (PLAIN, reasons.UNANSWERED, 9, 0, True),
        (PLAIN, reasons.OWN_HOLD_TIMER, 9, 3, False),
        (PLAIN, reasons.UNANSWERED, 60, 90, False),
        (PLAIN, reasons.CLOSED, 1, 90, False),
        (GTSM, reasons.OWN_HOLD_TIMER, 3.8, 3, False),
    ],
)
def test_a_session_that_was_silent_from_its_start_points_to_gtsm(neighbor, reason, lasted_s, hold_time_s, suspects_gtsm):
    cause = cause_of_loss(neighbor, SessionLost(PeerName("router"), lasted_s, reason), hold_time_s)
    assert (cause == PEER_REQUIRES_GTSM) == suspects_gtsm


def test_the_diagnosis_knows_when_a_silent_connection_is_given_up():
    assert UNANSWERED_AFTER_S == liveness.SUSPECT_AFTER_S + liveness.VERDICT_AFTER_S


def test_only_the_losses_of_the_last_ten_minutes_are_recent():
    losses = Losses()
    for now in (0, 100, 500):
        losses.record("reset", now)
    assert [losses.recent(now) for now in (500, 650, 1200)] == [3, 2, 0]


@pytest.mark.parametrize(
    ("code", "subcode", "text"),
    [
        (2, 2, "OPEN Message Error, Bad Peer AS (2/2): the configured peer ASN does not match"),
        (4, 0, "Hold Timer Expired (4/0)"),
        (6, 8, "Cease, Out of Resources (6/8)"),
        (6, 10, "Cease, BFD Down (6/10): BFD detected a path failure"),
        (6, 99, "Cease (6/99)"),
        (99, 1, "unknown error (99/1)"),
    ],
)
def test_a_notification_has_a_name_and_a_meaning(code: int, subcode: int, text: str) -> None:
    assert meaning(code, subcode) == text


def test_every_subcode_belongs_to_a_code() -> None:
    assert {code for code, _ in SUBCODES} <= CODES.keys()


@pytest.mark.parametrize(
    ("reason", "words"),
    [
        (
            "notification received (6,4)",
            "the router sent NOTIFICATION Cease, Administrative Reset (6/4): the session was reset",
        ),
        ("notification sent (4,0)", "this node sent NOTIFICATION Hold Timer Expired (4/0)"),
        ("closing connection", "closed without a NOTIFICATION"),
        ("", "unknown reason"),
        ("something new", "something new"),
    ],
)
def test_down_reason_is_described(reason: str, words: str) -> None:
    assert words in describe_down_reason(reason)


def test_the_key_for_tcp_md5_is_laid_out_as_the_kernel_has_it() -> None:
    four, six = md5_key(ip_address("192.0.2.1"), b"secret"), md5_key(ip_address("2001:db8::1"), b"secret")
    assert (len(four), len(six)) == (216, 216)
    assert four[4:8] == ip_address("192.0.2.1").packed
    assert six[8:24] == ip_address("2001:db8::1").packed
    for key in (four, six):
        assert struct.unpack("=H", key[130:132]) == (6,)
        assert key[136:142] == b"secret"


async def test_a_kernel_without_tcp_md5_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(probe, "_TCP_MD5SIG", 9999)  # The kernel rejects it as it does an option that it was built without.
    neighbor = replace(WITH_PASSWORD, peer=ip_address("127.0.0.1"), local=None)
    assert "kernel has no TCP MD5" in likely_cause(neighbor, await probe.probe(neighbor), state())
