"""The outage of an IP: from the first unanswered probe of its old node to the first announcement by this one."""

from __future__ import annotations

from ipaddress import IPv4Address

import pytest

from speaker.reporting.outages import TAKEOVER_MAX_S, Outages
from tests.support.status_documents import as_document

ONE, OTHER = IPv4Address("192.0.2.1"), IPv4Address("192.0.2.2")


def test_an_outage_lasts_from_the_first_suspicion_to_the_first_announcement() -> None:
    outages = Outages()
    outages.died(now=100.0, suspected_s=0.5)
    outages.died(now=107.0, suspected_s=2.0)
    outages.decided([ONE], died_at=100.001)
    outages.decided([OTHER], died_at=107.0)
    outages.announced(ONE, now=107.25, wall_clock=1_000.0)
    outages.announced(OTHER, now=107.25, wall_clock=1_000.0)
    assert [(one.address, one.announced_at, one.outage_s) for one in outages.report()] == [
        ("192.0.2.1", 1000.0, pytest.approx(7.75)),
        ("192.0.2.2", 1000.0, pytest.approx(2.25)),
    ]


def test_ip_without_lost_owner_has_no_outage() -> None:
    outages = Outages()
    outages.announced(ONE, now=1.0, wall_clock=1.0)
    assert outages.report() == []


def test_planned_move_has_no_outage() -> None:
    outages = Outages()
    outages.handed_over(ONE, wall_clock=1.0)
    assert as_document(outages.report()) == [{"address": "192.0.2.1", "announced_at": 1.0, "outage_s": 0.0}]


def test_a_takeover_that_was_given_up_does_not_count_for_a_later_announcement() -> None:
    outages = Outages()
    outages.died(now=100.0, suspected_s=0.5)
    outages.decided([ONE], died_at=100.0)
    outages.announced(ONE, now=100.0 + TAKEOVER_MAX_S, wall_clock=1.0)
    assert outages.report() == []
