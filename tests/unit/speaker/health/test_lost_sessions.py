"""Which missing sessions stop a rollout. tests/simulation/test_rollout.py has whole rollouts."""

import pytest

from config.model import ObjectRef
from config.problem import Problem, Severity
from speaker.bgp.exabgp.reasons import NO_EXABGP
from speaker.decide.health import peer_id
from speaker.health.reports.report import HealthReport, SessionRecord
from speaker.health.sessions.lost_sessions import OtherSession, SessionHistory, missing_sessions, why_lost

SPECS = {
    "tor": {"peerAddress": "192.0.2.1"},
    "tor-of-n2": {"peerAddress": "192.0.2.1"},
    "spine": {"peerAddress": "192.0.2.2"},
}
HAD_ALL = HealthReport(bgp_restarting=True, peers_down=(peer_id("tor"),))
HAD_TOR = HealthReport(bgp=True, peers_down=(peer_id("spine"),))
LACKED_TOR = HealthReport(bgp=True, peers_down=(peer_id("tor"),))
SILENT = {"tor": "port 179 does not respond"}


def error(code, severity=Severity.ERROR, kind="BGPPeer"):
    return Problem(ObjectRef(kind, "metallb-system", "tor"), "spec", code, "it is wrong", "correct it", severity=severity)


def stops(*, valid=("tor",), down=SILENT, problems=(), predecessor=None, others=(("tor", True),)):
    sessions = {OtherSession(*session) for session in others}
    return any(why_lost(missing, sessions, SPECS) for missing in missing_sessions(valid, down, problems, predecessor))


@pytest.mark.parametrize(("predecessor", "expected"), [(HAD_ALL, True), (HAD_TOR, True), (LACKED_TOR, False), (None, False)])
def test_silent_router_counts_only_if_the_predecessor_had_the_session(predecessor, expected):
    assert stops(predecessor=predecessor) == expected


@pytest.mark.parametrize(
    ("others", "expected"),
    [
        ([("tor", False)], False),
        ([("tor-of-n2", False), ("spine", True)], False),
        ([("tor", False), ("tor-of-n2", True)], True),
        ([("spine", False)], True),
    ],
)
def test_router_that_is_down_for_everybody_is_no_loss(others, expected):
    assert stops(predecessor=HAD_TOR, others=others) == expected


@pytest.mark.parametrize("up", [True, False])
@pytest.mark.parametrize(
    "fault",
    [
        {"valid": (), "down": {}, "problems": [error("unresolved")]},
        {"problems": [error("no-password")]},
        {"down": {"tor": f"{NO_EXABGP}: exited with status 1"}},
    ],
)
def test_fault_of_every_new_speaker_counts_while_another_has_the_session(fault, up):
    assert stops(**fault, others=[("tor", up)]) == up


@pytest.mark.parametrize("problem", [error("no-device"), error("hold-time", Severity.WARNING), error("x", kind="BFDProfile")])
def test_other_problems_prove_nothing(problem):
    assert not stops(problems=[problem])


@pytest.mark.parametrize(("valid", "expected"), [((), True), (("spine",), False)])
def test_invalid_peer_of_this_node_alone_counts_if_it_was_the_last(valid, expected):
    assert stops(valid=valid, down={}, problems=[error("unresolved")], predecessor=HAD_ALL, others=()) == expected


INVALID = {"valid": (), "down": {}, "problems": [error("unresolved")], "others": ()}
RECORDED_TOR = HealthReport(bgp=True, sessions=SessionRecord(worked=(peer_id("tor"),)))


def successor_of(report, revision):
    return SessionHistory(lambda: report, lambda: revision)


@pytest.mark.parametrize("fault", [{}, INVALID], ids=["silent", "invalid"])
@pytest.mark.parametrize("worked", [True, False])
def test_peer_counts_only_if_it_worked_before_the_predecessor_closed_its_sessions(fault, worked):
    history = successor_of(None, "first")
    history.record({"spine": True, "tor": worked})
    closed = history.record({"spine": False, "tor": False})
    assert stops(**fault, predecessor=HealthReport(bgp_restarting=True, sessions=closed)) == worked


@pytest.mark.parametrize(("revision", "expected"), [("third", True), ("second", False)])
@pytest.mark.parametrize(
    ("first", "established", "fault"),
    [(HAD_ALL, {"tor": False}, {}), (RECORDED_TOR, {"tor": False}, {}), (RECORDED_TOR, {}, INVALID)],
)
def test_lost_session_binds_a_successor_of_another_revision(first, established, fault, revision, expected):
    second = HealthReport(sessions=successor_of(first, "second").record(established))
    assert stops(**fault, predecessor=successor_of(second, revision).predecessor()) == expected


def test_speaker_that_became_ready_without_a_session_does_not_pass_it_on():
    history = successor_of(RECORDED_TOR, "second")
    history.became_ready()
    second = HealthReport(sessions=history.record({"tor": False}))
    assert not stops(predecessor=successor_of(second, "third").predecessor())
