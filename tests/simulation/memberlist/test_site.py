"""Recovery of a whole site from a power cut: short versions of `python -m tests.simulation site`."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.simulation.memberlist.crowd import Crowd
from tests.simulation.memberlist.site import Site, started


@pytest.mark.parametrize("make", [lambda: Site(30, seed=2), lambda: Crowd(300, 2, seed=2)], ids=["all real", "two real"])
def test_all_speakers_converge_within_a_minute(make: Callable[[], Site]) -> None:
    outcome = started(make, lambda _: None)
    assert outcome.may_announce_after_s < 60
    assert outcome.knows_all_after_s < 60
