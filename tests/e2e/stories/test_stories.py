"""A story runs in the lab as it does in the model."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import get_args

import pytest

from lab.supervision.cleanup import leftovers
from tests.e2e.stories import losses, run
from tests.e2e.stories.events import ONLY_SIMULATED
from tests.e2e.stories.losses import Losses
from tests.e2e.stories.run import Record
from tests.support.labs import a_lab
from tests.support.marks import long
from tests.support.simulated_cluster import run as model
from tests.support.simulated_cluster import story

pytestmark = pytest.mark.needs("root", "nft", "conntrack", "bird", "vtysh")


def play_in_lab(name: str) -> Record:
    paths = a_lab(f"story-{name}").paths
    record = run.run_story(story.load(Path(__file__).with_name(f"{name}.yaml")), paths)
    assert leftovers(paths) == []
    return record


def losing(by_service: Mapping[str, Losses]) -> list[str]:
    return [name for name, lost in by_service.items() if lost.loses_traffic]


def test_only_the_paused_nodes_service_loses_traffic_in_lab_and_model() -> None:
    record = play_in_lab("pause")
    in_model = losses.in_model(model.run_story(record.story), record.losses)
    assert losing(record.losses) == ["mail-70"], record.timeline
    assert losing(in_model) == ["mail-70"]
    assert record.losses["mail-70"].failed
    assert record.losses["mail-70"].failed_new_clients


@long
def test_a_rehash_without_traffic_steering_breaks_connections_in_lab_and_model() -> None:
    record = play_in_lab("rehash")
    in_model = losses.in_model(model.run_story(record.story), record.losses)
    assert record.losses["web-70"].broken, record.timeline
    assert in_model["web-70"].broken


@long
def test_the_lab_plays_every_kind_of_event_and_recovers() -> None:
    record = play_in_lab("every_event")
    notes = [text for _, text in record.timeline]
    played = {type(event) for event in record.story.events if f"SKIPPED {event}" not in notes}
    assert played == set(get_args(story.AnyEvent)) - set(ONLY_SIMULATED)
    assert record.recovered
