"""The oracle of the everyday events rejects what it should, and allows what the manual states."""

import re

import pytest

from lab.harness.traffic import Attempt
from tests.e2e.everyday.oracle import Cell, Event, Outage, objection
from tests.support.losses.allowed_losses import LIMITS
from tests.support.losses.setups import BGP, DNS, WEB, Setup
from tests.support.marks import core
from tests.support.programs import ROOT

pytestmark = core


def limits_in(page: str) -> dict[str, str]:
    """Return the limit of each name in the comments of a page's tables."""
    rows = re.findall(r"((?:<!-- [^>]+ -->)+) \| (.+?) \|", (ROOT / "docs" / page).read_text())
    return {name: limit for names, limit in rows for name in re.findall(r"<!-- (.+?) -->", names)}


def test_the_manual_states_each_limit() -> None:
    default = {}
    basic = {}
    for limit in LIMITS:
        cell = "until {:g} s after it ends" if limit.plus_length else "{:g} s"
        is_only_for_basic = limit.name.endswith("no steering")
        if not is_only_for_basic:
            default[limit.name] = cell.format(limit.recommended_s)
        if is_only_for_basic or limit.basic_s != limit.recommended_s:
            basic[limit.name] = cell.format(limit.basic_s)
    assert limits_in("explanation/disruptions.md") == default
    assert limits_in("how-to/least-privilege.md") == basic


def outage(length_s: float) -> Outage:
    failed = [Attempt(address="10.200.1.1", start=at, end=at, good=False) for at in (0, length_s)]
    return Outage(0, 1000, failed)


@pytest.mark.parametrize(
    ("event", "shared_s", "unshared_s", "expected"),
    [
        (Event.DRAIN, 0, 0, "no loss is allowed"),
        (Event.POWER_CUT, 9, 9, None),
        (Event.POWER_CUT, 20, 20, "'Dead node, no BFD' allows 10 s"),
        (Event.POWER_CUT, 9, 1, "an IP of its own lost 1.1 s"),
    ],
)
def test_an_outage_must_stay_within_its_limit(event: Event, shared_s: float, unshared_s: float, expected: str | None) -> None:
    cell = Cell(event, Setup(BGP, "Local", DNS, (DNS, WEB)), recommended=False)
    assert objection(cell, outage(shared_s), outage(unshared_s), event_s=60) == expected
