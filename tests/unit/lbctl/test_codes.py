"""Every failure reason of the daemons has an error code, and every code can be explained."""

from __future__ import annotations

import pytest

from config import codes
from config.codes import CODES
from controller.decide.reason import Reason as Allocation
from lbctl.__main__ import main
from speaker.decide.reason import Reason as Announcement

SUCCESS = {
    Allocation.ASSIGNED,
    Allocation.HOLDS_ADDRESS,
    Allocation.HANDS_OVER,
    Allocation.TAKES_OVER,
    Announcement.WON_ELECTION,
    Announcement.LOST_ELECTION,
    Announcement.KEPT_IN_RESTART,
    Announcement.BGP_OFFERED,
    Announcement.BGP_ANNOUNCED,
}


def test_every_rejection_reason_has_a_code() -> None:
    words = {*Allocation, *Announcement}
    assert {one for one in words if codes.of_reason(one.value) is None} == SUCCESS
    named = [reason for one in CODES.values() for reason in one.reasons]
    assert set(named) <= {one.value for one in words} | {"SESSION_DOWN", "NO_BGP_PEER", "NO_CONTROLLER", "WRITE_FAILED"}
    assert len(named) == len(set(named))


def test_a_condition_has_the_same_reason_in_camel_case() -> None:
    found = codes.of_reason("PoolExhausted")
    assert found is not None
    assert found.number == "LB002"


@pytest.mark.parametrize("number", CODES)
def test_every_code_can_be_explained(number: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["explain", number.lower()]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == f"{number}: {CODES[number].title}"
