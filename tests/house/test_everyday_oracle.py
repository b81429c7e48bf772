"""The oracle of the everyday events rejects what it should, and allows what the manual states."""

import re

import pytest

from tests.allowed_losses import EXCEPTIONS, WHILE_IT_LASTS
from tests.e2e.everyday.client import Request
from tests.e2e.everyday.oracle import Cell, Event, Outage, objection
from tests.e2e.everyday.setups import BGP, DNS, WEB, Setup
from tests.house.markdown import ROOT


def test_the_manual_states_each_exception_with_its_limit() -> None:
    page = (ROOT / "docs/explanation/failover.md").read_text()
    table = page.partition("| Exception |")[2].partition("\n\n")[0]
    stated = {}
    for line in table.splitlines()[2:]:
        name, _, duration, *_ = line.removeprefix("| ").split(" | ")
        stated[name] = WHILE_IT_LASTS if duration.startswith("until") else float(re.search(r"([\d.]+) s", duration)[1])
    assert stated == {row.name: row.limit_s for row in EXCEPTIONS}


def outage(length_s: float) -> Outage:
    failed = [Request("TCP", "10.200.1.1", started_at, "no answer") for started_at in (0, length_s)]
    return Outage(0, 1000, failed)


@pytest.mark.parametrize(
    ("event", "shared_s", "unshared_s", "expected"),
    [
        (Event.DRAIN, 0, 0, "no exception applies"),
        (Event.POWER_CUT, 9, 9, None),
        (Event.POWER_CUT, 20, 20, "'Dead node, no BFD' allows 9 s"),
        (Event.POWER_CUT, 9, 1, "an IP of its own lost 1.1 s"),
    ],
)
def test_an_outage_needs_an_exception(event: Event, shared_s: float, unshared_s: float, expected: str | None) -> None:
    cell = Cell(event, Setup(BGP, "Local", DNS, (DNS, WEB)), recommended=False)
    assert objection(cell, outage(shared_s), outage(unshared_s)) == expected
