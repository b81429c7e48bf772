"""A Service loses its IP only if its pool was removed or shrunk on purpose."""

from __future__ import annotations

from dataclasses import replace

import pytest

from config.model import Config, PoolName, ServiceKey
from controller.decide.plan import Change, Decision
from controller.decide.pool_changes import ARRIVAL_S, CONFIRM_S, NO_DOUBT, Doubt, PoolChanges
from controller.decide.reason import Reason
from controller.decide.retention import RetentionEntry
from controller.decide.world import Service
from tests.support.builders import a_config, a_pool, a_service, a_world, addresses
from tests.support.controller.planners import ips, plan, planner

A, B = a_pool("a", "10.0.0.0/30"), a_pool("b", "10.0.1.0/30")
WEB = a_service(holds="10.0.0.2", pool="a")
ONLY_B = Doubt(arrived=frozenset({B.name}))


def changes(*configs: Config, arriving: bool = False) -> PoolChanges:
    made = PoolChanges(arriving=arriving)
    for config in configs:
        made.observe(config, 0.0)
    return made


@pytest.mark.parametrize("arriving", [False, True])
@pytest.mark.parametrize("after", [a_config(B), a_config(a_pool("a", "10.0.0.0/31"), B), Config()])
def test_pool_removal_is_confirmed_after_a_delay(after: Config, *, arriving: bool) -> None:
    made = changes(a_config(A, B), after, arriving=arriving)
    for now, installed in (0.0, True), (CONFIRM_S, None), (2 * ARRIVAL_S, True):
        assert made.doubt.awaits(A.name)
        assert made.needs_check(now)
        made.checked(now, installed=installed)
    assert not made.doubt.awaits(A.name)


def test_after_an_uninstall_pools_are_awaited_until_long_after_the_last_one_was_created() -> None:
    made = changes(a_config(A, B), Config())
    made.checked(0.0, installed=False)
    made.tick(CONFIRM_S)
    assert made.wake_at() is None
    made.observe(a_config(B), 5 * ARRIVAL_S)
    made.tick(6 * ARRIVAL_S - 1)
    assert (made.doubt, made.wake_at()) == (ONLY_B, 6 * ARRIVAL_S)
    made.tick(6 * ARRIVAL_S)
    assert (made.doubt, made.wake_at()) == (NO_DOUBT, None)


def test_the_wait_does_not_end_while_the_last_pool_is_lost_to_an_uninstall() -> None:
    made = changes(a_config(A), Config(), arriving=True)
    made.checked(0.0, installed=False)
    made.tick(2 * ARRIVAL_S)
    assert made.doubt.awaits(A.name)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        pytest.param([], [A], id="the first pool"),
        pytest.param([B], [A, B], id="another pool"),
        pytest.param([A], [replace(A, ranges=A.ranges + B.ranges)], id="another range"),
        pytest.param([replace(A, auto_assign=False)], [A], id="autoAssign"),
        pytest.param([replace(A, namespaces=frozenset())], [A], id="a restriction ends"),
    ],
)
def test_more_changes_may_follow_new_ips_for_a_few_seconds(before, after) -> None:
    made = changes(a_config(*before), a_config(*after))
    assert (made.doubt, made.wake_at(), made.needs_check(0.0)) == (Doubt(changing=True), CONFIRM_S, False)
    made.tick(CONFIRM_S)
    assert (made.doubt, made.wake_at()) == (NO_DOUBT, None)


def test_a_start_a_new_namespace_and_a_reservation_delay_nobody() -> None:
    before = a_config(A, replace(B, namespaces=frozenset({"a"})))
    after = a_config(replace(A, reserved=A.ranges), replace(B, namespaces=frozenset({"a", "b"})))
    assert changes(before, after).doubt == NO_DOUBT


def test_a_service_keeps_its_ip_for_as_long_as_pools_follow_a_removal() -> None:
    made = changes(a_config(A), Config())
    made.observe(a_config(B), 1.0)
    made.checked(CONFIRM_S, installed=True)
    assert made.doubt.awaits(A.name)


@pytest.mark.parametrize(("after", "then"), [(a_config(B), "10.0.1.0"), (Config(), "")])
def test_nothing_is_written_until_a_removal_is_confirmed(after: Config, then: str) -> None:
    made = planner(WEB, config=a_config(A, B))
    (kept,) = made.handle(Change(config=after, doubt=Doubt(unconfirmed=True)))
    assert (ips(kept), kept.problem_event, made.pending(WEB.key)) == ("10.0.0.2", None, None)
    (moved,) = made.handle(Change(doubt=NO_DOUBT))
    assert ips(moved) == then


def test_unrelated_warning_does_not_report_an_unconfirmed_removal() -> None:
    kept = decided(replace(WEB, retention_problem="invalid period"), Doubt(unconfirmed=True))
    assert kept.problem_event is not None
    assert (kept.reason, kept.condition) == (Reason.AWAITS_POOL, None)


def decided(service: Service, doubt: Doubt = ONLY_B, **more: object) -> Decision:
    return plan(replace(a_world(service, config=a_config(B)), doubt=doubt, **more))[service.key]


@pytest.mark.parametrize("service", [WEB, replace(a_service(holds="10.0.0.2"), legacy_pool=PoolName("a"))])
def test_ip_is_kept_while_its_pool_is_awaited(service: Service) -> None:
    kept = decided(service)
    assert (ips(kept), kept.recorded.pool, kept.reason) == ("10.0.0.2", "a", Reason.AWAITS_POOL)
    assert kept.condition is not None
    assert (kept.condition.assigned, kept.condition.reason) == (True, "AwaitsPool")


@pytest.mark.parametrize(
    "service",
    [a_service(holds="10.0.0.2"), a_service(holds="10.0.0.2", pool="b"), replace(WEB, wanted_pool=B.name), a_service()],
    ids=["from another load balancer", "its pool has other IPs", "requests another pool", "new"],
)
def test_other_services_do_not_wait(service: Service) -> None:
    assert ips(decided(service)) == "10.0.1.0"


def test_a_restored_service_waits_for_the_pool_of_its_retained_ip_unless_a_pool_was_removed() -> None:
    retention = {ServiceKey("default/web"): RetentionEntry(addresses("10.0.0.2"), 60.0, 60.0)}
    assert decided(a_service(), retention=retention).reason is Reason.AWAITS_POOL
    assert ips(decided(a_service(), Doubt(arrived=frozenset({A.name, B.name})), retention=retention)) == "10.0.1.0"
