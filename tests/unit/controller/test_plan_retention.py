"""IP retention in the planner: what is retained, for whom, for how long, and what happens if it cannot be reassigned."""

from __future__ import annotations

from dataclasses import replace
from itertools import takewhile

import msgspec

from config.model import Config, ServiceKey
from controller.decide.plan import Change, Decision, Planner
from controller.decide.reason import Reason
from controller.decide.retention import RetentionEntry
from controller.decide.world import FamilyPolicy, Recorded, Service
from tests.support.builders import a_config, a_pool, a_service, addresses
from tests.support.controller.planners import ips

POOL = a_config(a_pool("default", "10.0.0.0/30"))
DAY_S = 86400.0
WEB = ServiceKey("default/web")


class Harness:
    """A planner and a clock, with helpers."""

    def __init__(self, config: Config = POOL) -> None:
        self.planner = Planner()
        self.now = 1000.0
        self._uids = 0
        self.handle(Change(config=config))

    def handle(self, change: Change) -> dict[str, Decision]:
        decisions = self.planner.handle(msgspec.structs.replace(change, now=self.now))
        self.planner.check_invariants()
        return {one.service.partition("/")[2]: one for one in decisions}

    def put(self, *services: Service) -> dict[str, Decision]:
        return self.handle(Change(services={one.key: one for one in services}))

    def delete(self, *names: str) -> dict[str, Decision]:
        return self.handle(Change(services={ServiceKey(f"default/{name}"): None for name in names}))

    def create(self, name: str = "web", **members: object) -> str:
        """Create a Service of that name; return its IPs."""
        self._uids += 1
        members = {"created": self._uids, "uid": f"uid-{self._uids}"} | members
        self.put(a_service(name, **members))  # type: ignore[arg-type]  # members are of several types
        return self.ips(name)

    def ips(self, name: str = "web") -> str:
        return " ".join(map(str, self.planner.decisions[ServiceKey(f"default/{name}")].recorded.addresses))

    def ips_until_exhausted(self) -> list[str]:
        """Create Services until one stays pending; return the IPs of the others."""
        created = (self.create(f"filler-{number}") for number in range(10))
        return list(takewhile(bool, created))

    def pass_s(self, seconds: float) -> dict[str, Decision]:
        self.now += seconds
        return self.handle(Change())


def test_a_deleted_service_that_returns_gets_its_address_back() -> None:
    harness = Harness()
    harness.create("first")
    assert harness.create(keep_for_s=DAY_S) == "10.0.0.1"
    harness.delete("web", "first")
    assert [harness.create(name) for name in "abcd"] == ["10.0.0.2", "10.0.0.3", "10.0.0.0", ""]
    harness.now += DAY_S - 1
    assert harness.create() == "10.0.0.1"
    assert harness.planner.decisions[WEB].detail == 'assigned retained IP 10.0.0.1 from pool "default"'
    assert not harness.planner.retention.entries, "without the annotation nothing is remembered of it any more"


def test_retention_is_extended_while_a_gateway_requests_the_ip() -> None:
    for limit_s, kept in ((None, True), (2 * DAY_S, False)):
        harness = Harness(a_config(a_pool("default", "10.0.0.0/32", max_retention_s=limit_s)))
        harness.create(keep_for_s=DAY_S)
        harness.delete("web")
        harness.now += DAY_S
        harness.handle(Change(gateway_ips=frozenset(addresses("10.0.0.0 10.0.0.1"))))
        assert (harness.create("other") == "") is kept
        assert harness.planner.retention.wake_at() == (harness.now + DAY_S if kept else None)
        harness.pass_s(DAY_S)
        assert harness.ips("other") == "10.0.0.0", "nobody waits for it any more"


def test_retention_is_not_extended_against_the_gateways_service_in_a_new_namespace() -> None:
    harness = Harness()
    harness.create(keep_for_s=DAY_S)
    harness.delete("web")
    moved = replace(a_service("moved", namespace="x", wants="10.0.0.0"), gateway="x/web")
    assert harness.put(moved)["moved"].reason is Reason.ADDRESS_KEPT
    harness.now += DAY_S
    assert ips(harness.handle(Change(gateway_ips=frozenset(addresses("10.0.0.0"))))["moved"]) == "10.0.0.0"


def test_expired_ip_is_assigned_to_the_oldest_pending_service() -> None:
    harness = Harness(a_config(a_pool("default", "10.0.0.0/32")))
    harness.create(keep_for_s=DAY_S)
    harness.delete("web")
    assert harness.create("young", created=30) == ""
    assert harness.create("old", created=20) == ""
    assert harness.planner.decisions[ServiceKey("default/old")].detail == (
        'no available IPs: pool "default" has no free IPv4 address (all 1 in use or retained for deleted Services)'
    )
    assert harness.pass_s(DAY_S - 0.001) == {}
    assert harness.planner.retention.wake_at() == 1000.0 + DAY_S
    assert harness.pass_s(0.001).keys() >= {"old"}
    assert (harness.ips("old"), harness.ips("young")) == ("10.0.0.0", "")
    assert harness.create() == ""


def test_retained_ip_can_be_requested_explicitly() -> None:
    harness = Harness()
    harness.create(keep_for_s=DAY_S)
    harness.delete("web")
    assert harness.create("asks", wants="10.0.0.0") == "10.0.0.0"
    assert harness.create() == "10.0.0.1"
    harness.delete("web")
    assert not harness.planner.retention.entries, "who got another address has none kept back"


def test_retention_outlasts_a_temporary_user() -> None:
    harness = Harness()
    harness.create(keep_for_s=DAY_S)
    harness.delete("web")
    harness.create("asks", wants="10.0.0.0")
    harness.delete("asks")
    assert harness.create("other") == "10.0.0.1"
    assert harness.create() == "10.0.0.0"


def test_new_request_overrides_the_retained_ip() -> None:
    config = a_config(a_pool("default", "10.0.0.0/30"), a_pool("other", "10.9.0.0/24", auto_assign=False))
    harness = Harness(config)
    harness.create(keep_for_s=DAY_S)
    harness.delete("web")
    assert harness.create(wants="10.0.0.3") == "10.0.0.3"
    assert harness.create("next") == "10.0.0.0", "nothing is kept back for one who has an address"
    harness.delete("next")
    harness.put(a_service("next", created=50, uid="n2", keep_for_s=DAY_S))
    harness.delete("next")
    assert harness.create("next", wants_pool="other") == "10.9.0.0"


def test_retained_ip_returns_despite_auto_assign_false() -> None:
    harness = Harness(a_config(a_pool("default", "10.0.0.0/30"), a_pool("other", "10.9.0.0/24", auto_assign=False)))
    assert harness.create(wants_pool="other", keep_for_s=DAY_S) == "10.9.0.0"
    harness.delete("web")
    assert harness.create() == "10.9.0.0"


def test_unusable_retained_ip_is_released_to_pending_services() -> None:
    """The pool now serves another namespace: the recreated Service gets another IP, in the same pass as the waiting one."""
    config = a_config(a_pool("a", "10.0.0.0/32"), a_pool("b", "10.1.0.0/32", namespaces=["x"]))
    harness = Harness(config)
    harness.create(keep_for_s=DAY_S)
    harness.delete("web")
    waiting = a_service("waits", namespace="y", created=1, uid="w")
    harness.put(waiting)
    both = a_config(a_pool("a", "10.0.0.0/32", namespaces=["y"]), a_pool("b", "10.1.0.0/32", namespaces=["default"]))
    harness.handle(Change(config=both))
    assert harness.planner.decisions[ServiceKey("y/waits")].recorded.addresses == ()
    assert harness.create(created=60) == "10.1.0.0"
    assert harness.planner.decisions[ServiceKey("y/waits")].recorded.addresses == addresses("10.0.0.0")


def test_recreation_without_a_delete_event_keeps_the_ip() -> None:
    """After a relist or a late pass, only the new Service is seen, with a new UID."""
    harness = Harness(a_config(a_pool("default", "10.0.0.0/32")))
    harness.create(keep_for_s=DAY_S)
    harness.create("waits", created=0)
    assert harness.create(uid="new", created=60) == "10.0.0.0"
    assert harness.ips("waits") == ""


def test_without_the_annotation_nothing_is_kept() -> None:
    harness = Harness(a_config(a_pool("default", "10.0.0.0/32")))
    harness.create()
    harness.create("waits")
    harness.delete("web")
    assert harness.ips("waits") == "10.0.0.0"


def test_removing_the_annotation_disables_retention() -> None:
    harness = Harness()
    harness.create(keep_for_s=DAY_S)
    service = harness.planner.services[WEB]
    harness.put(replace(service, keep_for_s=None, recorded=Recorded(addresses("10.0.0.0"), None), version="2"))
    assert not harness.planner.retention.entries


def test_a_returned_service_that_is_no_load_balancer_yet_still_has_its_address_kept() -> None:
    harness = Harness()
    harness.create(keep_for_s=DAY_S)
    harness.delete("web")
    assert harness.create(load_balancer=False) == ""
    assert harness.create("other") == "10.0.0.1"
    harness.put(replace(harness.planner.services[WEB], load_balancer=True, version="2"))
    assert harness.ips() == "10.0.0.0"


def test_dual_stack_pair_is_retained() -> None:
    harness = Harness(a_config(a_pool("default", "10.0.0.0/30,fc00::/126")))
    dual = {"cluster_ips": "10.96.0.1 fd00::1", "policy": FamilyPolicy.REQUIRE_DUAL}
    assert harness.create(keep_for_s=DAY_S, **dual) == "10.0.0.0 fc00::"
    harness.delete("web")
    assert harness.create("other", **dual) == "10.0.0.1 fc00::1"
    assert harness.create(**dual) == "10.0.0.0 fc00::"


def test_service_recreated_with_another_family_gets_a_new_ip() -> None:
    harness = Harness(a_config(a_pool("default", "10.0.0.0/30,fc00::/126")))
    harness.create(keep_for_s=DAY_S)
    harness.delete("web")
    assert harness.create(cluster_ips="fd00::1") == "fc00::"
    assert harness.create("other") == "10.0.0.0"


def test_shared_ip_is_retained() -> None:
    harness = Harness()
    harness.create("stays", sharing_key="k", ports="TCP/1")
    assert harness.create(sharing_key="k", ports="TCP/80", keep_for_s=DAY_S) == "10.0.0.0"
    harness.delete("web")
    assert harness.create("new", sharing_key="k", ports="TCP/80") == "10.0.0.1"
    assert harness.create(sharing_key="k", ports="TCP/80") == "10.0.0.0"
    harness.put(replace(harness.planner.services[WEB], keep_for_s=DAY_S, recorded=Recorded(addresses("10.0.0.0")), version="2"))
    harness.delete("web")
    harness.pass_s(DAY_S)
    assert harness.create("late", sharing_key="k", ports="TCP/80") == "10.0.0.0", "its time is over"


def test_retention_survives_a_config_change() -> None:
    harness = Harness()
    harness.create(keep_for_s=DAY_S)
    harness.delete("web")
    harness.handle(Change(config=a_config(a_pool("default", "10.0.0.0/29"))))
    assert harness.create("other") == "10.0.0.1"
    harness.handle(Change(config=a_config(a_pool("else", "10.5.0.0/29"))))
    assert harness.create("third") == "10.5.0.1"
    harness.handle(Change(config=a_config(a_pool("default", "10.0.0.0/29"))))
    assert harness.create() == "10.0.0.0"


class TestOverRestarts:
    def started(self, *services: Service, retention: dict[str, RetentionEntry], config: Config = POOL) -> Harness:
        harness = Harness()
        harness.planner = Planner()
        there = {one.key: one for one in services}
        noted = {ServiceKey(f"default/{name}"): one for name, one in retention.items()}
        harness.handle(Change(services=there, config=config, retention=noted))
        return harness

    def test_stored_retention_lasts_until_expiry(self) -> None:
        harness = self.started(retention={"web": RetentionEntry(addresses("10.0.0.0"), DAY_S, 1500.0)})
        assert harness.create("other") == "10.0.0.1"
        assert harness.create() == "10.0.0.0"

    def test_expired_stored_retention_is_dropped(self) -> None:
        harness = self.started(retention={"web": RetentionEntry(addresses("10.0.0.0"), DAY_S, 999.0)})
        assert harness.ips_until_exhausted()[-1] == "10.0.0.0"

    def test_deletion_during_downtime_starts_retention(self) -> None:
        harness = self.started(retention={"web": RetentionEntry(addresses("10.0.0.0"), DAY_S)})
        assert harness.planner.retention.wake_at() == 1000.0 + DAY_S
        assert harness.create() == "10.0.0.0"

    def test_service_recreated_during_downtime_gets_its_ip_first(self) -> None:
        resync, older = a_service("web", created=9), a_service("older", created=1)
        harness = self.started(resync, older, retention={"web": RetentionEntry(addresses("10.0.0.0"), DAY_S)})
        assert (harness.ips("web"), harness.ips("older")) == ("10.0.0.0", "10.0.0.1")

    def test_existing_user_starts_no_retention_period(self) -> None:
        there = a_service("web", holds="10.0.0.0", pool="default", keep_for_s=DAY_S)
        harness = self.started(there, retention={"web": RetentionEntry(addresses("10.0.0.0"), DAY_S)})
        assert harness.planner.retention.wake_at() is None
        assert harness.planner.pending(WEB) is None

    def test_type_change_during_downtime_retains_nothing(self) -> None:
        there = a_service("web", load_balancer=False)
        harness = self.started(there, retention={"web": RetentionEntry(addresses("10.0.0.0"), DAY_S)})
        assert harness.create("other") == "10.0.0.0"


class TestBadValues:
    PROBLEM = 'annotation lb.metallb-py.io/keep-address-for: invalid duration "x"'

    def test_invalid_retention_is_reported_and_ip_is_assigned(self) -> None:
        harness = Harness()
        assert harness.create(retention_problem=self.PROBLEM) == "10.0.0.0"
        decision = harness.planner.decisions[WEB]
        assert decision.problem_event is not None
        assert (decision.problem_event.type, decision.problem_event.reason) == ("Warning", "KeepAddressInvalid")
        assert decision.problem_event.note == f'the IP of "default/web" will not be retained: {self.PROBLEM}'
        assert decision.condition is not None
        assert (decision.condition.assigned, decision.condition.message) == (
            True,
            f'10.0.0.0 from pool "default"; {self.PROBLEM}',
        )

    def test_invalid_retention_is_reported_on_an_existing_user(self) -> None:
        harness = Harness()
        harness.put(a_service(holds="10.0.0.2", pool="default", retention_problem=self.PROBLEM))
        write = harness.planner.pending(WEB)
        assert write is not None
        assert write.after.addresses == addresses("10.0.0.2")

    def test_refusal_also_reports_invalid_retention(self) -> None:
        harness = Harness()
        harness.create(wants_pool="nope", retention_problem=self.PROBLEM)
        decision = harness.planner.decisions[WEB]
        assert decision.reason is Reason.UNKNOWN_POOL
        assert decision.condition is not None
        assert decision.condition.message == f'unknown pool "nope"; {self.PROBLEM}'
        assert decision.problem_event is not None
        assert decision.problem_event.reason == "AllocationFailed"

    def test_invalid_retention_is_ignored_on_other_service_types(self) -> None:
        harness = Harness()
        harness.create(load_balancer=False, retention_problem=self.PROBLEM)
        assert harness.planner.decisions[WEB].problem_event is None


def test_service_recreated_as_dual_stack_keeps_its_ip_and_adds_one() -> None:
    made = Planner()
    made.handle(Change(config=a_config(a_pool("default", "10.0.0.0/30,fc00::/126"))))
    web = a_service(keep_for_s=DAY_S, holds="10.0.0.2")
    made.handle(Change(services={web.key: web}, now=0.0))
    made.handle(Change(services={web.key: None}, now=1.0))
    back = a_service(uid="other", cluster_ips="10.96.0.1 fd00::1", policy=FamilyPolicy.PREFER_DUAL)
    (decision,) = made.handle(Change(services={back.key: back}, now=2.0))
    made.check_invariants()
    assert decision.recorded.addresses == addresses("10.0.0.2 fc00::")
    assert [notice.note for notice in decision.events_after_write] == [
        'Assigned IP ["10.0.0.2"]',
        'Assigned additional IP "fc00::"',
    ]


class TestPoolPolicy:
    """A pool's annotations limit retention."""

    def test_pool_can_disable_retention(self) -> None:
        harness = Harness(a_config(a_pool("default", "10.0.0.0/30", max_retention_s=0.0)))
        harness.create(keep_for_s=DAY_S)
        decision = harness.planner.decisions[WEB]
        assert decision.condition is not None
        assert decision.condition.message == (
            '10.0.0.0 from pool "default"; pool "default" retains no IPs after a Service is deleted'
        )
        harness.delete("web")
        assert harness.ips_until_exhausted()[-1] == "10.0.0.0"

    def test_pool_can_limit_the_retention_period(self) -> None:
        harness = Harness(a_config(a_pool("default", "10.0.0.0/30", max_retention_s=60.0)))
        harness.create(keep_for_s=DAY_S)
        harness.delete("web")
        harness.pass_s(59)
        assert "10.0.0.0" not in harness.ips_until_exhausted()
        assert [ips(decision) for decision in harness.pass_s(1).values()] == ["10.0.0.0"]

    def test_new_limit_shortens_running_retention(self) -> None:
        harness = Harness()
        harness.create("short", keep_for_s=30.0)
        harness.create(keep_for_s=DAY_S)
        harness.delete("web", "short")
        harness.pass_s(20)
        harness.handle(Change(config=a_config(a_pool("default", "10.0.0.0/30", max_retention_s=25.0))))
        assert harness.planner.retention.wake_at() == 1025.0
        harness.handle(Change(config=a_config(a_pool("default", "10.0.0.0/30", max_retention_s=10.0))))
        assert not harness.planner.retention.entries
        assert harness.ips_until_exhausted() == ["10.0.0.2", "10.0.0.3", "10.0.0.0", "10.0.0.1"]

    def test_a_retained_ip_can_be_requested_only_in_its_namespace(self) -> None:
        harness = Harness(a_config(a_pool("default", "10.0.0.0/30")))
        harness.create(keep_for_s=DAY_S)
        harness.delete("web")
        thief = a_service("thief", namespace="x", wants="10.0.0.0")
        assert harness.put(thief)["thief"].reason is Reason.ADDRESS_KEPT
        assert "10.0.0.0 is retained for a deleted Service in another namespace" in harness.planner.decisions[thief.key].detail
        assert harness.create("sister", wants="10.0.0.0") == "10.0.0.0"
        harness.delete("sister")
        harness.pass_s(DAY_S)
        assert harness.planner.decisions[thief.key].recorded.addresses == addresses("10.0.0.0")


class TestQuotas:
    def test_retained_ip_holds_quota_for_the_recreated_service(self) -> None:
        harness = Harness()
        harness.handle(Change(quotas={"default": 1}))
        harness.create(keep_for_s=DAY_S)
        harness.delete("web")
        assert harness.create("other") == ""
        assert harness.planner.decisions[ServiceKey("default/other")].reason is Reason.NAMESPACE_QUOTA
        assert harness.create(keep_for_s=DAY_S) == "10.0.0.0"
        harness.delete("web")
        assert harness.create(wants="10.0.0.2") == "10.0.0.2", "it gives up what was kept for it"
        harness.delete("web")
        assert harness.ips("other") == "10.0.0.0"

    def test_expiry_frees_quota(self) -> None:
        harness = Harness()
        harness.handle(Change(quotas={"default": 1}))
        harness.create(keep_for_s=DAY_S)
        harness.delete("web")
        assert harness.create("other") == ""
        harness.pass_s(DAY_S)
        assert harness.ips("other") == "10.0.0.1"

    def test_retained_ip_held_in_the_same_namespace_counts_once(self) -> None:
        harness = Harness()
        harness.handle(Change(quotas={"default": 1}))
        harness.create(keep_for_s=DAY_S)
        harness.delete("web")
        assert harness.create("other", wants="10.0.0.0") == "10.0.0.0"
