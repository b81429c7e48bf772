"""When a speaker is Ready."""

import pytest

from speaker.subsystems.readiness import BGP_WAIT_S, Readiness


@pytest.mark.parametrize("ending", [{"bgp": ""}, {"now": 1000 + BGP_WAIT_S}])
def test_waits_for_plan_then_bgp_and_stays_ready(ending):
    state = {"plan": "no plan", "bgp": "no session", "now": 0}
    readiness = Readiness(lambda: state["plan"], lambda: state["bgp"], str, lambda: state["now"])
    steps = [({}, "no plan"), ({"now": 1000}, "no plan"), ({"plan": ""}, "no session"), (ending, "")]
    for change, expected in [*steps, ({"plan": "no plan", "bgp": "no session"}, "")]:
        state |= change
        assert readiness.why_not() == expected


def test_lost_session_holds_readiness_without_a_limit():
    state = {"lost": "a lost session", "now": 0}
    readiness = Readiness(str, str, lambda: state["lost"], lambda: state["now"])
    steps = [({}, "a lost session"), ({"now": 100 * BGP_WAIT_S}, "a lost session"), ({"lost": ""}, "")]
    for change, expected in [*steps, ({"lost": "a lost session"}, "")]:
        state |= change
        assert readiness.why_not() == expected
