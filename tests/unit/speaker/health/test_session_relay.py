"""The report that a speaker's successor gets from the peers that saw it leave."""

from speaker.decide.time_limits import REPLACEMENT_S
from speaker.gossip_decoder import decode
from speaker.health.reports import messages
from speaker.health.reports.report import HealthReport, SessionRecord, encode
from speaker.health.reports.session_relay import SessionRelay

WITH_SESSION = encode(HealthReport(bgp=True, sessions=SessionRecord(worked=(7,))))


def test_a_successor_gets_the_last_report_once():
    relay = SessionRelay()
    relay.on_left("b", WITH_SESSION, 0)
    message = relay.on_joined("b", 5)
    assert decode(messages.encode("a", message)) == ("a", messages.PredecessorReport(WITH_SESSION))
    assert relay.on_joined("b", 6) is None


def test_an_old_report_and_one_without_sessions_are_not_passed_on():
    relay = SessionRelay()
    relay.on_left("b", WITH_SESSION, 0)
    relay.on_left("c", encode(HealthReport()), 0)
    assert relay.on_joined("c", 1) is None
    assert relay.on_joined("b", REPLACEMENT_S) is None
