"""Whole stories: those of fixed seeds, and the stored ones. A story of a known fault is expected to fail, and only in its known way."""

from pathlib import Path

import pytest

from tests.simulation.cluster import report, story
from tests.simulation.cluster.generate import generate
from tests.simulation.cluster.run import judge
from tests.simulation.cluster.search import shrink_and_save

ROOT = Path(__file__).parents[3]
STORED = sorted(Path(__file__).with_name("stories").glob("*.yaml"))
SEEDS = range(24)

# The stored story that looks like the same fault. Remove a seed when its fault is fixed.
FAILING_SEEDS = {
    1: "returning-node-sends-an-outdated-route",
    15: "partition-marks-a-serving-pod",
    17: "update-in-a-partition-routes-to-a-stopped-pod",
}


def expect_failure(told, symptom, remedy):
    outcome = judge(told, stop_at=symptom)
    assert symptom in outcome.findings, f"The story no longer shows '{symptom}'. If its fault is fixed, {remedy}."
    pytest.xfail("a known fault of overlapping events")


@pytest.mark.parametrize("seed", SEEDS)
def test_a_generated_story_loses_only_what_is_allowed(seed):
    told = generate(seed)
    if seed in FAILING_SEEDS:
        known = story.load(STORED[0].with_stem(FAILING_SEEDS[seed]))
        expect_failure(told, known.fails_with, "remove the seed from FAILING_SEEDS")
    symptoms = list(judge(told).findings)
    assert not symptoms, shrink_and_save(told, symptoms[0], ROOT / "build/stories")


@pytest.mark.parametrize("path", STORED, ids=lambda path: path.stem)
def test_a_stored_story_loses_only_what_is_allowed(path):
    told = story.load(path)
    assert told.about
    if told.fails_with:
        expect_failure(told, told.fails_with, "remove fails_with from its file")
    outcome = judge(told)
    assert not outcome.findings, report.describe(told, outcome, path)
