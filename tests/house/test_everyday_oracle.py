"""The oracle of the everyday events rejects what it should, and allows what the manual states."""

import re

import pytest

from tests.allowed_losses import EXCEPTIONS, WHILE_IT_LASTS
from tests.e2e.everyday.client import Request
from tests.e2e.everyday.oracle import Cell, Event, Outage, objection
from tests.e2e.everyday.setups import BGP, DNS, WEB, Setup
from tests.house.markdown import ROOT


def test_the_manual_states_each_exception_with_its_limit() -> None:
    page = (ROOT / "docs/explanation/disruptions.md").read_text()
    stated = []
    for table in page.partition("## When connections fail")[2].split("\n| Event | ")[1:]:
        header, _, *rows = table.partition("\n\n")[0].splitlines()
        open_connections = header.startswith("Open connections")
        for row in rows:
            event, duration, _ = row.split(" | ")
            name = re.search(r"<!-- (.+) -->", event)[1]
            limit_s = WHILE_IT_LASTS if duration.startswith("until") else float(re.search(r"([\d.]+) s", duration)[1])
            stated.append((name, limit_s, open_connections))
    allowed = [(loss.name, loss.limit_s, loss.open_connections) for loss in EXCEPTIONS]
    assert sorted(stated) == sorted(allowed)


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
