"""Probe success and failure thresholds."""

from lab.pods.kinds import Probe
from lab.pods.probes import Streak


def test_probe_fails_at_the_failure_threshold() -> None:
    streak = Streak(Probe(failure_threshold=3), state=True)
    assert [streak.record(good=False) for _ in range(4)] == [None, None, False, False]
    assert not streak.state


def test_opposite_result_resets_the_streak() -> None:
    streak = Streak(Probe(failure_threshold=2, success_threshold=2), state=False)
    assert [streak.record(good=good) for good in (True, False, True, True, False, False)] == [
        None,
        None,
        None,
        True,
        None,
        False,
    ]


def test_state_is_unchanged_below_the_threshold() -> None:
    streak = Streak(Probe(failure_threshold=3), state=False)
    assert streak.record(good=True)
    streak.record(good=False)
    assert streak.state
