"""The allocation guarantees hold wherever the controller crashes and however the API server fails."""

from __future__ import annotations

import os

import pytest

from tests.simulation.controller.addresses import Handover, Script, play
from tests.support.marks import LONG
from tests.support.virtual_time import run

SEEDS = range(int(os.environ["HISTORIES"])) if "HISTORIES" in os.environ else range(0 if LONG else 230, 330)


def test_invariants_hold_for_random_histories() -> None:
    """Random users, crashes at random awaits, and failing requests; see tests/simulation/controller/addresses.py.

    It can fail. Each of these changes of the product was made once, and found:

    - a start does not take addresses from the statuses into the ledger
    - an address is written to its new user before the old one's status has lost it
    - a status is written without the resource version that was decided about (rarely: first by seed 322)
    - after a 410 a reflector goes on watching and does not list

    Not found in 2,000: a write whose answer was lost is taken for refused (tests/properties/test_controller_writes.py).
    """
    crashes = handovers = 0
    for seed in SEEDS:
        history = play(seed)
        crashes += history.crashes
        handovers += history.reference.handovers
    assert crashes > len(SEEDS) / 4, "hardly anything died"
    assert handovers > len(SEEDS) / 20, "hardly any address went to another Service"


def test_history_depends_only_on_its_seed() -> None:
    def ends(seeds: range) -> dict[int, float]:
        return {seed: play(seed).rng.random() for seed in seeds}  # Each message on the wire has drawn from it.

    assert ends(range(10)) == ends(range(10)[::-1])


@pytest.mark.parametrize(("script", "awaits"), [(Script, 80), (Handover, 40)])
def test_invariants_hold_after_a_crash_at_any_await(script: type[Script], awaits: int) -> None:
    dies_at, step = 1, 1 if LONG else 3
    while True:
        minute = script(dies_at)
        try:
            run(minute.run)
        except AssertionError as error:
            error.add_note(f"the controller died at await {dies_at}")
            raise
        if not minute.crashes:
            break
        dies_at += step
    assert dies_at > awaits, f"the minute has fewer than {dies_at} awaits"
