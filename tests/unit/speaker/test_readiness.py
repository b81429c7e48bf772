"""When a speaker is Ready."""

import pytest

from speaker.subsystems.readiness import BGP_WAIT_S, Readiness


@pytest.mark.parametrize("ending", [{"bgp": ""}, {"now": 1000 + BGP_WAIT_S}])
def test_waits_for_plan_then_bgp_and_stays_ready(ending):
    state = {"plan": "no plan", "bgp": "no session", "now": 0}
    readiness = Readiness(lambda: state["plan"], lambda: state["bgp"], lambda: state["now"])
    steps = [({}, "no plan"), ({"now": 1000}, "no plan"), ({"plan": ""}, "no session"), (ending, "")]
    for change, expected in [*steps, ({"plan": "no plan", "bgp": "no session"}, "")]:
        state |= change
        assert readiness.why_not() == expected
