"""When a new speaker stops relying on the routes that routers retain from its predecessor."""

import pytest

from config.model import Peer
from speaker.health.reports.report import HealthReport
from speaker.health.sessions.bgp_start import BgpStart

PEERS = [Peer(name, 65000, 65001, graceful_restart=True) for name in "ab"]


@pytest.mark.parametrize(
    ("then_up", "is_over"), [("a", False), ("ab", True), ("", True)], ids=["waits", "all open", "one ends"]
)
def test_start_lasts_until_all_sessions_are_open_or_one_ends(then_up, is_over):
    start = BgpStart()
    start.update(PEERS, {"a": True, "b": False}, None)
    start.update(PEERS, {name: name in then_up for name in "ab"}, None)
    assert start.is_over == is_over


@pytest.mark.parametrize("had_session", [True, False])
def test_start_ends_at_once_if_the_predecessor_left_no_routes(had_session):
    start = BgpStart()
    start.update(PEERS, {}, HealthReport(bgp=had_session))
    assert start.is_over != had_session
