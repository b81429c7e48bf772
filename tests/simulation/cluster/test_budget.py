"""The loss budget tolerates noise, and objects to growth."""

import pytest

from tests.simulation.cluster import budget
from tests.simulation.cluster.budget import Cost, Recorded

NAMES = [f"story-{number}" for number in range(100)]
BASELINE = {name: Recorded(name, checksum=0, lost_s=[10, 9, 11], broken=[0, 0, 0]) for name in NAMES}


def costs(each_s, **exceptions):
    by_name = {name: Cost(each_s, broken=0, lost_s_by_cause={}) for name in NAMES}
    by_name["story-7"] = by_name["story-7"]._replace(**exceptions)
    return by_name


@pytest.mark.parametrize(
    ("measured", "expected"),
    [
        (costs(5), []),
        (costs(10.2), []),
        (costs(10.4), ["the total of seconds lost has grown beyond the noise"]),
        (costs(9, lost_s=20), ["story-7: 20 seconds lost, against at most 11 in the baseline"]),
    ],
)
def test_only_growth_beyond_the_noise_fails(measured, expected):
    assert list(budget.objections(measured, BASELINE)) == expected


def test_a_story_that_never_broke_a_connection_may_break_none():
    objections = budget.objections(costs(10, broken=1), BASELINE)
    assert "story-7: 1 connections broken, against at most 0 in the baseline" in objections


def test_the_summary_names_the_story_that_changed_most():
    total, first, *_ = budget.summary(costs(10.1, lost_s=2), BASELINE)
    assert total == "1002 seconds lost in 100 stories; the baseline is 1000 ± 30"
    assert first.split() == ["-8.0", "story-7"]
