"""Whether the tunnel reaches the node that would take an IP over."""

from speaker.decide.plan import Plan, decide
from speaker.steering.forwarding.move_readiness import MoveReadiness, why_move_breaks
from speaker.steering.forwarding.tunnel.state import TunnelState
from tests.support.builders_speaker import VIP, a_service, a_world

SERVICE = a_service()
FIRST, SECOND, THIRD = decide(SERVICE, a_world("a b c", SERVICE)).ranking
WORLD = a_world("a b c", SERVICE, me=FIRST)
DECISION = decide(SERVICE, WORLD)


def test_only_the_successor_must_answer_through_the_tunnel():
    plan = Plan()
    plan.adopt(DECISION)
    readiness = MoveReadiness(plan)
    readiness.update(WORLD, TunnelState(open_to=frozenset({SECOND})))
    assert not readiness.first_problem
    readiness.update(WORLD, TunnelState(open_to=frozenset({THIRD})))
    assert f"{SECOND} would take {VIP} over" in readiness.first_problem


def test_a_problem_goes_and_comes_with_its_service():
    plan = Plan()
    plan.adopt(DECISION)
    readiness = MoveReadiness(plan)
    readiness.update(WORLD, TunnelState())

    plan.forget(SERVICE.key)
    readiness.decided([SERVICE.key])
    readiness.update(WORLD, TunnelState())
    assert not readiness.first_problem

    plan.adopt(DECISION)
    readiness.decided([SERVICE.key])
    readiness.update(WORLD, TunnelState())
    assert readiness.first_problem


def test_a_single_node_and_one_that_announces_nothing_have_no_problem():
    assert not why_move_breaks(decide(SERVICE, a_world("a", SERVICE)), TunnelState())
    assert not why_move_breaks(decide(SERVICE, a_world("a b c", SERVICE, me=THIRD)), TunnelState())
