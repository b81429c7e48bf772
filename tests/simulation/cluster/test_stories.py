"""The stories of the loss budget keep the promise, and none costs much more than in the baseline.

A story with `fails_with` is expected to fail, with just those symptoms. `make loss-budget` also compares the totals.
"""

import pytest

from tests.simulation.cluster import budget
from tests.support.marks import core
from tests.support.simulated_cluster import report
from tests.support.simulated_cluster.run import run_story

STORIES = budget.stories()
BASELINE = budget.read_baseline()
STORED = [name for name in STORIES if "/" not in name]
EVERYDAY = {
    "announcing-node-pauses",
    "dead-node-with-the-default-hold-time",
    "ingress-with-the-basic-install",
    "node-is-removed-and-added",
    "only-pod-moves-between-nodes",
    "partition-heals",
    "power-cut-with-fast-failover",
    "reboot-of-the-only-common-node",
    "speaker-rollout-during-an-update",
    "two-quick-moves",
}
"""The stories of `make test`: one for each common event."""


def in_its_tier(name):
    return pytest.param(name, marks=core) if name in EVERYDAY else name


@pytest.mark.parametrize("name", [in_its_tier(name) for name in STORIES])
def test_a_story_keeps_the_promise_and_its_budget(name):
    told = STORIES[name]
    outcome = run_story(told)
    source = budget.STORED / f"{name}.yaml" if name in STORED else name
    assert "; ".join(sorted(outcome.findings)) == told.fails_with, report.describe(told, outcome, source)
    assert not list(budget.jumps(budget.cost_of(outcome), BASELINE[name])), report.describe(told, outcome, source)
    if told.fails_with:
        pytest.xfail("a known violation of the promise")


@core
def test_the_baseline_has_the_current_stories():
    assert budget.unrecorded(STORIES, BASELINE) == [], f"record them with: {report.COMMAND} budget --record NAME"
    assert BASELINE.keys() == STORIES.keys()
    assert STORIES.keys() >= EVERYDAY


@core
def test_each_stored_story_says_what_it_is_about():
    assert [name for name in STORED if not STORIES[name].about] == []
