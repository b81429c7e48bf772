from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import msgspec
import pytest

from config.model import Config, PoolName, Requirement, Selector, ServiceKey
from controller.decide.plan import Change, Decision, Outcome, Planner
from controller.decide.reason import Reason, ServiceEvent
from controller.decide.sharing import NOT_SHARED
from controller.decide.world import AssignedCondition, FamilyPolicy, Recorded, Service
from controller.decide.writes import Write
from tests.support.builders import a_config, a_pool, a_service, a_world, addresses
from tests.support.controller.planners import POOL, UnreadableLabels, decided, ips, plan, planner

DUAL = a_config(a_pool("default", "10.0.0.0/30,fc00::/126"))
ONE_OF_EACH = a_pool("default", "10.0.0.0/32,fc00::/128")
TWO_IPS = "10.96.0.1 fd00::1"


def change(made: Planner, *services: Service, gone: str = "", config: Config | None = None) -> Mapping[str, Decision]:
    keys: dict[ServiceKey, Service | None] = {service.key: service for service in services}
    keys |= {ServiceKey(f"default/{name}"): None for name in gone.split()}
    decisions = made.handle(Change(services=keys, config=config))
    made.check_invariants()
    return {decision.service.partition("/")[2]: decision for decision in decisions}


def seen(made: Planner, name: str, version: str = "2") -> Service:
    """Return the Service as the API server shows it after the decision is written."""
    service = made.services[ServiceKey(f"default/{name}")]
    return replace(service, recorded=made.decisions[service.key].desired, version=version)


class TestAssigning:
    def test_a_new_service_gets_the_first_address_of_the_pool(self) -> None:
        decision = decided(a_service())
        assert (decision.outcome, decision.reason) == (Outcome.ASSIGNED, Reason.ASSIGNED)
        assert decision.recorded == Recorded(addresses("10.0.0.0"), "default", noted_ips=addresses("10.0.0.0"))
        assert decision.events_after_write == (ServiceEvent("Normal", "IPAllocated", 'Assigned IP ["10.0.0.0"]'),)

    def test_refusal_names_the_current_user(self) -> None:
        user = a_service("holder", holds="10.0.0.0", pool="default", sharing_key="k")
        made = planner(user, a_service("next", created=5, wants="10.0.0.0", sharing_key="k"))
        assert "port TCP/80 is already in use" in made.decisions[ServiceKey("default/next")].detail
        told = change(made, replace(user, sharing=NOT_SHARED, version="2"))
        assert "the other Service has no sharing key" in told["next"].detail
        assert set(told) == {"holder", "next"}

    def test_refusal_names_all_sharing_users(self) -> None:
        first = a_service("first", holds="10.0.0.0", pool="default", sharing_key="k")
        made = planner(first, a_service("next", created=5, wants="10.0.0.0"))
        second = a_service("second", created=9, wants="10.0.0.0", sharing_key="k", ports="TCP/81")
        told = change(made, second)
        assert ips(told["second"]) == "10.0.0.0"
        assert "in use by default/first, default/second" in told["next"].detail

    def test_waiting_services_are_served_oldest_first(self) -> None:
        made = planner(
            a_service("late", created=3), a_service("early", created=1), a_service("b", created=2), a_service("a", created=2)
        )
        assert {key: ips(one) for key, one in made.decisions.items()} == {
            "default/early": "10.0.0.0",
            "default/a": "10.0.0.1",
            "default/b": "10.0.0.2",
            "default/late": "10.0.0.3",
        }

    def test_only_our_services_without_any_ip_are_counted_for_the_alert(self) -> None:
        fine = (a_service("half", cluster_ips=TWO_IPS, policy=FamilyPolicy.PREFER_DUAL), a_service("theirs", lb_class="other"))
        made = planner(*fine)
        assert made.count_without_ip() == 0
        change(made, a_service("outside", wants="192.0.2.1"), a_service("misspelled", problem="no IP address"))
        assert made.count_without_ip() == 2

    def test_requests_for_address_and_pool_are_honoured(self) -> None:
        config = a_config(a_pool("default", "10.0.0.0/30"), a_pool("other", "10.9.0.0/24"))
        assert ips(decided(a_service(wants="10.0.0.2"), config)) == "10.0.0.2"
        assert ips(decided(a_service(wants_pool="other"), config)) == "10.9.0.0"

    def test_each_deprecated_annotation_is_named_once_an_address_is_written(self) -> None:
        decision = decided(a_service(deprecated=("metallb.universe.tf/address-pool",)))
        assert [notice.reason for notice in decision.events_after_write] == ["IPAllocated", "deprecatedAnnotation"]
        assert "metallb.universe.tf/address-pool" in decision.events_after_write[1].note

    def test_before_the_first_configuration_nothing_is_decided(self) -> None:
        made = Planner()
        assert made.handle(Change(services={ServiceKey("default/web"): a_service()})) == []
        assert ips(made.handle(Change(config=POOL))[0]) == "10.0.0.0"


class TestKeeping:
    def test_valid_ip_is_kept_without_a_write(self) -> None:
        made = planner(a_service(holds="10.0.0.3", pool="default"))
        decision = made.decisions[ServiceKey("default/web")]
        assert (decision.outcome, ips(decision)) == (Outcome.KEPT, "10.0.0.3")
        assert made.pending(ServiceKey("default/web")) is None

    def test_users_are_settled_before_allocation(self) -> None:
        made = planner(a_service("old", created=1), a_service("holder", created=9, holds="10.0.0.0", pool="default"))
        assert ips(made.decisions[ServiceKey("default/holder")]) == "10.0.0.0"
        assert ips(made.decisions[ServiceKey("default/old")]) == "10.0.0.1"

    def test_a_free_address_written_by_hand_is_adopted_without_an_event(self) -> None:
        decision = decided(a_service(holds="10.0.0.2"))
        assert (decision.outcome, decision.recorded.pool, decision.events_after_write) == (Outcome.KEPT, "default", ())

    def test_a_status_with_more_than_addresses_in_mode_vip_is_rewritten(self) -> None:
        made = planner(a_service(holds="10.0.0.2", pool="default", plain=False))
        write = made.pending(ServiceKey("default/web"))
        assert write is not None
        verdict = AssignedCondition(True, "HoldsAddress", '10.0.0.2 from pool "default"')
        assert write.after == Recorded(
            addresses("10.0.0.2"), write.before.pool, condition=verdict, noted_ips=addresses("10.0.0.2")
        )

    def test_older_service_keeps_a_duplicate_ip(self) -> None:
        made = planner(
            a_service("young", created=2, holds="10.0.0.0", pool="default"),
            a_service("old", created=1, holds="10.0.0.0", pool="default"),
        )
        assert ips(made.decisions[ServiceKey("default/old")]) == "10.0.0.0"
        young = made.decisions[ServiceKey("default/young")]
        assert (young.outcome, ips(young)) == (Outcome.ASSIGNED, "10.0.0.1")
        (notice,) = young.events
        assert (notice.type, notice.reason) == ("Normal", "ClearAssignment")
        assert "address also in use by default/old" in notice.note

    def test_a_pool_renamed_keeps_the_addresses_under_the_new_name(self) -> None:
        made = planner(a_service(holds="10.0.0.1", pool="default"))
        decision = change(made, config=a_config(a_pool("new", "10.0.0.0/24")))["web"]
        assert (decision.outcome, ips(decision), decision.recorded.pool) == (Outcome.KEPT, "10.0.0.1", "new")
        assert made.pending(ServiceKey("default/web")) is not None

    def test_adding_a_pool_changes_no_ip(self) -> None:
        made = planner(a_service(holds="10.0.0.1", pool="default"))
        decision = change(made, config=a_config(a_pool("default", "10.0.0.0/30"), a_pool("a", "10.9.0.0/24")))["web"]
        assert (decision.outcome, ips(decision)) == (Outcome.KEPT, "10.0.0.1")

    def test_disabling_auto_assign_keeps_ips(self) -> None:
        made = planner(a_service(holds="10.0.0.1", pool="default"))
        decision = change(made, config=a_config(a_pool("default", "10.0.0.0/30", auto_assign=False)))["web"]
        assert decision.outcome is Outcome.KEPT


class TestLosing:
    @pytest.mark.parametrize(
        ("config", "cause"),
        [
            (a_config(a_pool("default", "10.0.0.8/29")), "no pool contains 10.0.0.0"),
            (a_config(a_pool("default", "10.0.0.0/29", avoid_buggy_ips=True)), "avoidBuggyIPs"),
            (
                a_config(a_pool("default", "10.0.0.0/29", namespaces=["x"]), a_pool("b", "10.0.0.8/29")),
                "does not allow namespace",
            ),
        ],
    )
    def test_an_address_the_configuration_forbids_is_replaced(self, config: Config, cause: str) -> None:
        made = planner(a_service(holds="10.0.0.0", pool="default"))
        decision = change(made, config=config)["web"]
        assert decision.outcome is Outcome.ASSIGNED
        assert ips(decision) != "10.0.0.0"
        (notice,) = decision.events
        assert notice.reason == "ClearAssignment"
        assert 'current IP of "default/web" not allowed by config, will try another' in notice.note
        assert cause in notice.note

    def test_no_pools_clears_the_status_with_a_reason(self) -> None:
        made = planner(a_service(holds="10.0.0.0", pool="default"))
        decision = change(made, config=Config())["web"]
        assert (decision.outcome, decision.reason, ips(decision)) == (Outcome.REFUSED, Reason.NO_POOLS, "")
        assert decision.problem_event is not None
        assert "no IPAddressPool is configured (Create an IPAddressPool" in decision.problem_event.note
        write = made.pending(ServiceKey("default/web"))
        assert write is not None
        assert write.after == Recorded(condition=AssignedCondition(False, "NoPools", "no IPAddressPool is configured"))

    def test_a_service_that_is_no_load_balancer_any_more_releases_its_address(self) -> None:
        made = planner(a_service(holds="10.0.0.0", pool="default"), a_service("next", created=5, wants="10.0.0.0"))
        made_decisions = change(made, a_service(holds="", pool="default", load_balancer=False, version="2"))
        assert (made_decisions["web"].outcome, made_decisions["web"].recorded) == (Outcome.RELEASED, Recorded())
        assert ips(made_decisions["next"]) == "10.0.0.0"

    def test_a_changed_request_moves_the_service(self) -> None:
        config = a_config(a_pool("default", "10.0.0.0/30"), a_pool("other", "10.9.0.0/24"))
        held = a_service(holds="10.0.0.0", pool="default")
        assert ips(decided(replace(held, wanted_addresses=addresses("10.0.0.2")), config)) == "10.0.0.2"
        moved = decided(replace(held, wanted_pool=PoolName("other")), config)
        assert (ips(moved), moved.events) == ("10.9.0.0", ())

    def test_unsatisfiable_request_releases_the_current_ip(self) -> None:
        decision = decided(a_service(holds="10.0.0.0", pool="default", wants="192.0.2.1"))
        assert (decision.outcome, decision.reason, ips(decision)) == (Outcome.REFUSED, Reason.NOT_IN_A_POOL, "")
        assert decision.problem_event is not None
        assert decision.problem_event.reason == "AllocationFailed"

    def test_invalid_request_keeps_the_ip_and_emits_an_event(self) -> None:
        decision = decided(a_service(holds="10.0.0.0", pool="default", problem="spec.loadBalancerIP: invalid IP 'x'"))
        assert (decision.outcome, decision.reason, ips(decision)) == (Outcome.REFUSED, Reason.BAD_REQUEST, "10.0.0.0")
        assert decision.problem_event is not None
        assert (decision.problem_event.type, decision.problem_event.reason) == ("Warning", "LoadBalancerFailed")

    def test_a_recorded_address_of_the_wrong_family_is_replaced(self) -> None:
        decision = decided(a_service(holds="fc00::1", pool="default"), DUAL)
        assert (decision.outcome, ips(decision)) == (Outcome.ASSIGNED, "10.0.0.0")

    def test_status_ips_of_unknown_family_are_replaced(self) -> None:
        decision = decided(a_service(holds="10.0.0.0 10.0.0.1 10.0.0.2", pool="default"))
        assert (decision.outcome, ips(decision)) == (Outcome.ASSIGNED, "10.0.0.0")
        assert decision.events[0].reason == "nolbIPsIPFamily"

    def test_a_status_with_only_a_host_name_is_replaced(self) -> None:
        decision = decided(a_service(plain=False))
        assert decision.outcome is Outcome.ASSIGNED


class TestRefusing:
    def test_exhausted_pool_is_named_in_the_event(self) -> None:
        decision = decided(a_service(), a_config(a_pool("tiny", "10.0.0.0/31", avoid_buggy_ips=True, namespaces=["x"])))
        assert decision.outcome is Outcome.REFUSED
        assert decision.problem_event is not None
        assert decision.problem_event.note.startswith(
            'Failed to allocate IP for "default/web": no available IPs: pool "tiny" does not allow namespace "default" ('
        )

    def test_invalid_request_is_reported(self) -> None:
        decision = decided(a_service(problem="spec.loadBalancerIP: invalid IP 'x'"))
        assert decision.problem_event is not None
        assert decision.problem_event.note == "Failed to allocate IP for \"default/web\": spec.loadBalancerIP: invalid IP 'x'"

    def test_service_without_a_cluster_ip_is_cleared_without_an_event(self) -> None:
        decision = decided(a_service(cluster_ips="", holds="10.0.0.0", pool="default"))
        assert (decision.reason, decision.problem_event, ips(decision)) == (Reason.NO_CLUSTER_IP, None, "")

    def test_require_dual_stack_with_one_cluster_ip_is_reported(self) -> None:
        decision = decided(a_service(policy=FamilyPolicy.REQUIRE_DUAL, holds="10.0.0.0", pool="default"))
        assert ips(decision) == ""
        assert decision.problem_event is not None
        assert decision.problem_event.reason == "not enough clusterips"

    @pytest.mark.parametrize(("holds", "reason"), [("", "AllocationFailed"), ("10.0.0.0", "noclusterIPsIPFamily")])
    def test_unknown_cluster_ip_family_is_reported_and_keeps_ips(self, holds: str, reason: str) -> None:
        decision = decided(a_service(cluster_ips="10.96.0.1 10.96.0.2", holds=holds))
        assert (decision.reason, ips(decision)) == (Reason.UNKNOWN_FAMILY, holds)
        assert decision.problem_event is not None
        assert decision.problem_event.reason == reason

    def test_invalid_request_does_not_keep_a_duplicate_ip(self) -> None:
        made = planner(
            a_service("a", created=1, holds="10.0.0.0", pool="default"),
            a_service("b", created=2, holds="10.0.0.0", pool="default", cluster_ips="10.96.0.1 10.96.0.2"),
        )
        assert ips(made.decisions[ServiceKey("default/b")]) == ""


class TestClassAndType:
    @pytest.mark.parametrize(
        ("ours", "its", "handled"),
        [
            ("", "", True),
            ("", "x", False),
            ("x", "", False),
            ("x", "x", True),
            ("x", "y", False),
            ("x,", "", True),
            ("x,", "x", True),
            ("x,", "y", False),
        ],
    )
    @pytest.mark.parity(
        "Kubernetes glue > lb-class > none and none",
        "Kubernetes glue > lb-class > none and set",
        "Kubernetes glue > lb-class > set and none",
        "Kubernetes glue > lb-class > set and the same",
        "Kubernetes glue > lb-class > set and another",
    )
    def test_load_balancer_class_selects_services(self, ours: str, its: str, handled: object) -> None:
        decision = decided(a_service(lb_class=its, holds="192.0.2.1"), lb_class=ours)
        assert (decision.outcome is not Outcome.IGNORED) is handled
        if decision.outcome is Outcome.IGNORED:
            assert (decision.reason, ips(decision)) == (Reason.OTHER_CLASS, "192.0.2.1")

    def test_class_change_frees_the_ip_without_a_write(self) -> None:
        made = planner(a_service(holds="10.0.0.0", pool="default"), a_service("b", created=2, wants="10.0.0.0"))
        decisions = change(made, a_service(holds="10.0.0.0", pool="default", lb_class="other", version="2"))
        assert decisions["web"].outcome is Outcome.IGNORED
        assert made.pending(ServiceKey("default/web")) is None
        assert ips(decisions["b"]) == "10.0.0.0"

    def test_with_a_class_of_our_own_a_type_change_still_releases(self) -> None:
        made = planner(a_service(holds="10.0.0.0", pool="default", lb_class="x"), lb_class="x")
        decision = change(made, a_service(pool="default", load_balancer=False, version="2"))["web"]
        assert decision.outcome is Outcome.RELEASED
        write = made.pending(ServiceKey("default/web"))
        assert write is not None
        assert write.after == Recorded()

    def test_services_that_never_were_load_balancers_are_ignored(self) -> None:
        decision = decided(a_service(load_balancer=False))
        assert (decision.outcome, decision.reason) == (Outcome.IGNORED, Reason.NOT_LOAD_BALANCER)

    def test_leftovers_on_a_service_of_another_type_are_cleared(self) -> None:
        decision = decided(a_service(load_balancer=False, pool="default"))
        assert (decision.outcome, decision.recorded) == (Outcome.RELEASED, Recorded())


class TestBrokenPools:
    BROKEN = a_config(a_pool("good", "10.9.0.0/24"), broken=["bad"])

    def test_invalid_pool_keeps_assigned_ips(self) -> None:
        made = planner(a_service(holds="192.0.2.1", pool="bad"), config=self.BROKEN)
        decision = made.decisions[ServiceKey("default/web")]
        assert (decision.outcome, decision.reason, ips(decision)) == (Outcome.KEPT, Reason.HOLDS_FROM_BROKEN_POOL, "192.0.2.1")
        assert made.pending(ServiceKey("default/web")) is None

    def test_invalid_pool_assigns_no_new_ips(self) -> None:
        decision = decided(a_service(wants_pool="bad"), self.BROKEN)
        assert decision.reason is Reason.POOL_BROKEN

    def test_ips_are_kept_when_all_pools_are_invalid(self) -> None:
        made = planner(a_service(holds="192.0.2.1", pool="bad"), a_service("new"), config=a_config(broken=["bad"]))
        assert ips(made.decisions[ServiceKey("default/web")]) == "192.0.2.1"
        assert made.decisions[ServiceKey("default/new")].reason is Reason.NO_SUITABLE_POOL

    def test_of_two_with_one_address_from_a_broken_pool_the_older_keeps_it(self) -> None:
        made = planner(
            a_service("a", holds="192.0.2.1", pool="bad"), a_service("b", holds="192.0.2.1", pool="bad"), config=self.BROKEN
        )
        assert ips(made.decisions[ServiceKey("default/a")]) == "192.0.2.1"
        assert ips(made.decisions[ServiceKey("default/b")]) == "10.9.0.0"

    def test_the_address_of_a_deleted_pool_is_not_kept(self) -> None:
        assert ips(decided(a_service(holds="192.0.2.1", pool="deleted"), self.BROKEN)) == "10.9.0.0"

    def test_service_can_move_out_of_an_invalid_pool(self) -> None:
        service = a_service(holds="192.0.2.1", pool="bad", wants_pool="good")
        assert ips(decided(service, self.BROKEN)) == "10.9.0.0"


class TestFreedAddresses:
    def full(self) -> Planner:
        services = [a_service(name, created=at, holds=f"10.0.0.{at}", pool="default") for at, name in enumerate("abcd")]
        return planner(*services, a_service("w2", created=12), a_service("w1", created=11), a_service("w3", created=13))

    def test_oldest_pending_service_gets_the_freed_ip(self) -> None:
        made = self.full()
        assert made.waiting == ["default/w1", "default/w2", "default/w3"]
        decisions = change(made, gone="b")
        assert {name: ips(one) for name, one in decisions.items()} == {"w1": "10.0.0.1"}
        assert made.waiting == ["default/w2", "default/w3"]

    def test_freed_ip_skips_an_ineligible_pending_service(self) -> None:
        made = self.full()
        change(made, replace(a_service("w1", created=11), wanted_addresses=addresses("10.0.0.3")))
        decisions = change(made, gone="a")
        assert {name: ips(one) for name, one in decisions.items()} == {"w1": "", "w2": "10.0.0.0"}

    def test_two_services_may_swap_addresses(self) -> None:
        made = planner(a_service("a", holds="10.0.0.0", pool="default"), a_service("b", holds="10.0.0.1", pool="default"))
        first = change(made, a_service("a", holds="10.0.0.0", pool="default", wants="10.0.0.1", version="2"))
        assert {name: ips(one) for name, one in first.items()} == {"a": ""}
        second = change(made, a_service("b", holds="10.0.0.1", pool="default", wants="10.0.0.0", version="2"))
        assert {name: ips(one) for name, one in second.items()} == {"a": "10.0.0.1", "b": "10.0.0.0"}

    def test_swap_completes_in_one_pass(self) -> None:
        made = planner(a_service("a", holds="10.0.0.0", pool="default"), a_service("b", holds="10.0.0.1", pool="default"))
        both = change(
            made,
            a_service("a", holds="10.0.0.0", pool="default", wants="10.0.0.1", version="2"),
            a_service("b", holds="10.0.0.1", pool="default", wants="10.0.0.0", version="2"),
        )
        assert {name: ips(one) for name, one in both.items()} == {"a": "10.0.0.1", "b": "10.0.0.0"}

    def test_extended_pool_serves_pending_services(self) -> None:
        made = self.full()
        decisions = change(made, config=a_config(a_pool("default", "10.0.0.0/29")))
        assert {name: ips(decisions[name]) for name in ("w1", "w2", "w3")} == {
            "w1": "10.0.0.4",
            "w2": "10.0.0.5",
            "w3": "10.0.0.6",
        }

    def test_deleted_service_leaves_the_waiting_set(self) -> None:
        made = self.full()
        change(made, gone="w1 w2")
        assert made.waiting == ["default/w3"]


class TestDualStack:
    def test_a_required_pair_is_allocated(self) -> None:
        decision = decided(a_service(cluster_ips=TWO_IPS, policy=FamilyPolicy.REQUIRE_DUAL), DUAL)
        assert ips(decision) == "10.0.0.0 fc00::"
        assert decision.events_after_write[0].note == 'Assigned IP ["10.0.0.0" "fc00::"]'

    def test_prefer_dual_stack_accepts_one_ip(self) -> None:
        service = a_service(cluster_ips=TWO_IPS, policy=FamilyPolicy.PREFER_DUAL)
        assert ips(decided(service, DUAL)) == "10.0.0.0 fc00::"
        assert ips(decided(service, POOL)) == "10.0.0.0"

    def test_one_cluster_ip_means_one_address_even_if_two_are_preferred(self) -> None:
        made = planner(a_service(policy=FamilyPolicy.PREFER_DUAL), config=DUAL)
        assert ips(made.decisions[ServiceKey("default/web")]) == "10.0.0.0"
        again = change(made, seen(made, "web"))["web"]
        assert (again.outcome, ips(again)) == (Outcome.KEPT, "10.0.0.0")

    def test_a_service_with_one_address_gains_the_other_when_its_pool_does(self) -> None:
        made = planner(
            a_service(cluster_ips=TWO_IPS, policy=FamilyPolicy.PREFER_DUAL, holds="10.0.0.1", pool="default"), config=POOL
        )
        first = made.decisions[ServiceKey("default/web")]
        assert first.problem_event is not None
        assert (first.outcome, first.problem_event.reason) == (Outcome.KEPT, "AdditionalAssignFailed")
        decision = change(made, config=DUAL)["web"]
        assert (decision.outcome, ips(decision)) == (Outcome.ASSIGNED, "10.0.0.1 fc00::")
        assert decision.events_after_write[0] == ServiceEvent("Normal", "IPAllocated", 'Assigned additional IP "fc00::"')

    def test_freed_ip_completes_a_dual_stack_pair(self) -> None:
        config = a_config(a_pool("default", "10.0.0.0/30,fc00::/128"))
        made = planner(
            a_service("six", holds="fc00::", pool="default", cluster_ips="fd00::1", primary=6),
            a_service("both", cluster_ips=TWO_IPS, policy=FamilyPolicy.PREFER_DUAL),
            config=config,
        )
        assert ips(made.decisions[ServiceKey("default/both")]) == "10.0.0.0"
        decisions = change(made, seen(made, "both"))
        assert ips(decisions["both"]) == "10.0.0.0"
        assert ips(change(made, gone="six")["both"]) == "10.0.0.0 fc00::"

    def test_a_second_address_is_never_taken_from_its_user(self) -> None:
        made = planner(
            a_service(
                "both", created=1, cluster_ips=TWO_IPS, policy=FamilyPolicy.PREFER_DUAL, holds="10.0.0.0", pool="default"
            ),
            a_service("six", created=2, holds="fc00::", pool="default", cluster_ips="fd00::1"),
            config=DUAL,
        )
        assert ips(made.decisions[ServiceKey("default/six")]) == "fc00::"
        assert ips(made.decisions[ServiceKey("default/both")]) == "10.0.0.0 fc00::1"

    def test_a_required_pair_completes_a_single_address(self) -> None:
        held = a_service(cluster_ips=TWO_IPS, policy=FamilyPolicy.REQUIRE_DUAL, holds="10.0.0.3", pool="default")
        assert ips(decided(held, DUAL)) == "10.0.0.3 fc00::"

    def test_a_single_requested_address_is_not_supplemented(self) -> None:
        held = a_service(
            cluster_ips=TWO_IPS, policy=FamilyPolicy.PREFER_DUAL, holds="10.0.0.3", pool="default", wants="10.0.0.3"
        )
        assert ips(decided(held, DUAL)) == "10.0.0.3"

    def test_pair_order_follows_the_request_or_else_the_status(self) -> None:
        pair = {"cluster_ips": TWO_IPS, "policy": FamilyPolicy.REQUIRE_DUAL}
        asked = a_service(holds="fc00::1 10.0.0.1", pool="default", wants="10.0.0.1 fc00::1", **pair)  # type: ignore[arg-type]  # one mapping of several types
        assert ips(decided(asked, DUAL)) == "10.0.0.1 fc00::1"
        given = a_service(holds="fc00::1 10.0.0.1", pool="default", **pair)  # type: ignore[arg-type]  # as above
        assert ips(decided(given, DUAL)) == "fc00::1 10.0.0.1"


class TestUnconfirmedWrites:
    KEY = ServiceKey("default/web")

    def write(self, made: Planner) -> Write:
        write = made.pending(self.KEY)
        assert write is not None
        return write

    def test_decision_is_assumed_until_confirmed(self) -> None:
        made = planner(a_service())
        again = change(made, a_service(version="2", labels={"a": "b"}))["web"]
        assert (again.outcome, ips(again)) == (Outcome.KEPT, "10.0.0.0")
        assert self.write(made).version == "2"
        assert self.write(made).events_after_write[0].reason == "IPAllocated"

    def test_no_write_after_the_watch_confirms(self) -> None:
        made = planner(a_service())
        change(made, seen(made, "web"))
        assert made.pending(self.KEY) is None
        assert made.unconfirmed == ()

    def done(self, made: Planner, version: str) -> None:
        """The pending write is sent and succeeds."""
        write = self.write(made)
        made.sent(write)
        made.written(write, version)
        made.check_invariants()

    def test_no_write_between_response_and_watch_event(self) -> None:
        made = planner(a_service())
        self.done(made, "2")
        assert made.pending(self.KEY) is None
        assert made.unconfirmed == (self.KEY,)
        change(made, seen(made, "web"))
        assert not made.unconfirmed

    def test_external_status_write_wins(self) -> None:
        made = planner(a_service())
        decision = change(made, a_service(holds="10.0.0.3", pool="default", version="2"))["web"]
        assert ips(decision) == "10.0.0.3"
        assert made.unconfirmed == ()

    def test_revert_in_a_newer_version_is_rewritten(self) -> None:
        made = planner(a_service(version="10"))
        self.done(made, "12")
        decision = change(made, a_service(version="13"))["web"]
        assert (decision.outcome, ips(decision)) == (Outcome.ASSIGNED, "10.0.0.0")
        assert self.write(made).version == "13"

    def test_a_version_before_our_write_is_not_trusted(self) -> None:
        made = planner(a_service(version="10"))
        self.done(made, "12")
        decision = change(made, a_service(version="11", labels={"a": "b"}))["web"]
        assert decision.outcome is Outcome.KEPT
        assert made.pending(self.KEY) is None

    def test_revert_before_the_response_is_rewritten(self) -> None:
        made = planner(a_service(version="10"))
        write = self.write(made)
        made.sent(write)
        assert made.refresh(self.KEY, "13") == []
        made.written(write, "12")
        assert self.write(made).version == "13"

    def test_watch_event_can_precede_the_response(self) -> None:
        made = planner(a_service(version="10"))
        write = self.write(made)
        made.sent(write)
        change(made, replace(a_service(version="11"), recorded=write.after))
        made.written(write, "11")
        made.check_invariants()
        assert made.pending(self.KEY) is None
        assert not made.unconfirmed

    def test_write_uses_the_refreshed_version(self) -> None:
        made = planner(a_service(version="10"))
        assert made.refresh(self.KEY, "11") == []
        assert made.refresh(self.KEY, "11") == []
        assert self.write(made).version == "11"
        assert made.refresh(ServiceKey("default/none"), "1") == []

    def test_a_reverted_write_is_noticed_from_the_version_alone(self) -> None:
        made = planner(a_service(version="10"))
        self.done(made, "12")
        (decision,) = made.refresh(self.KEY, "13")
        assert decision.outcome is Outcome.ASSIGNED

    def test_non_numeric_versions_are_newer_if_different(self) -> None:
        made = planner(a_service(version="a"))
        self.done(made, "b")
        assert made.refresh(self.KEY, "a") == []
        assert change(made, a_service(version="a", labels={"x": "y"}))["web"].outcome is Outcome.KEPT
        assert change(made, a_service(version="c"))["web"].outcome is Outcome.ASSIGNED

    def test_next_write_builds_on_the_previous_response(self) -> None:
        made = planner(a_service())
        write = self.write(made)
        made.sent(write)
        change(made, a_service(labels={"a": "b"}, wants="10.0.0.2"))
        made.written(write, "3")
        newer = self.write(made)
        assert (newer.version, newer.before, newer.after.addresses) == ("3", write.after, addresses("10.0.0.2"))

    def test_responses_for_deleted_services_are_ignored(self) -> None:
        made = planner(a_service())
        write = self.write(made)
        made.sent(write)
        change(made, a_service(uid="another", version="7"))
        made.written(write, "6")
        made.check_invariants()
        assert self.write(made).uid == "another"
        change(made, gone="web")
        made.sent(write)
        made.written(write, "3")
        made.refused(write)
        assert not made.reread(a_service())
        assert not made.unconfirmed
        made.check_invariants()

    def test_recreated_service_gets_a_new_write(self) -> None:
        made = planner(a_service(), a_service("b", created=1, holds="10.0.0.1", pool="default"))
        decision = change(made, a_service(uid="another", created=9, version="7"))["web"]
        assert (decision.outcome, ips(decision)) == (Outcome.ASSIGNED, "10.0.0.0")
        assert self.write(made).uid == "another"

    def test_undone_change_cancels_the_pending_write(self) -> None:
        made = planner(a_service())
        decision = change(made, a_service(version="2", load_balancer=False))["web"]
        assert decision.outcome is Outcome.RELEASED
        assert made.pending(self.KEY) is None


class TestHandingOver:
    """An address is written to its new user only after the old one's status has lost it."""

    A, B = ServiceKey("default/a"), ServiceKey("default/b")

    def handed_over(self) -> Planner:
        made = planner(a_service("a", holds="10.0.0.0", pool="default"), a_service("b", created=1, wants="10.0.0.0"))
        change(made, a_service("a", holds="10.0.0.0", pool="default", wants="10.0.0.3", version="2"))
        return made

    def done(self, made: Planner, key: ServiceKey, version: str) -> Write:
        write = made.pending(key)
        assert write is not None
        made.sent(write)
        made.written(write, version)
        made.check_invariants()
        return write

    def test_the_new_user_waits_for_the_write_of_the_old_one(self) -> None:
        made = self.handed_over()
        assert ips(made.decisions[self.B]) == "10.0.0.0"
        assert made.pending(self.B) is None
        assert made.is_blocked(self.B)
        assert made.take_unblocked() == set()
        assert self.done(made, self.A, "3").after.addresses == addresses("10.0.0.3")
        assert made.take_unblocked() == {self.B}
        assert made.pending(self.B) is not None

    def test_write_does_not_wait_for_a_deleted_user(self) -> None:
        made = self.handed_over()
        change(made, gone="a")
        assert made.take_unblocked() == {self.B}
        assert made.pending(self.B) is not None

    def test_two_that_swap_addresses_are_cleared_first(self) -> None:
        made = planner(a_service("a", holds="10.0.0.0", pool="default"), a_service("b", holds="10.0.0.1", pool="default"))
        change(
            made,
            a_service("a", holds="10.0.0.0", pool="default", wants="10.0.0.1", version="2"),
            a_service("b", holds="10.0.0.1", pool="default", wants="10.0.0.0", version="2"),
        )
        first = self.done(made, self.A, "3")
        assert (first.after, first.events_after_write) == (Recorded(), ())
        assert made.take_unblocked() == {self.B}
        second = self.done(made, self.B, "4")
        assert second.after.addresses == addresses("10.0.0.0")
        assert made.take_unblocked() == {self.A}
        third = self.done(made, self.A, "5")
        assert (third.version, third.before, third.after.addresses) == ("3", Recorded(), addresses("10.0.0.1"))
        assert third.events_after_write[0].reason == "IPAllocated"

    def test_unresolved_write_blocks_until_a_reread(self) -> None:
        config = a_config(a_pool("default", "10.0.0.0/32"))
        made = planner(a_service("a"), a_service("b", created=1), config=config)
        lost = made.pending(self.A)
        assert lost is not None
        made.sent(lost)
        change(made, a_service("a", version="1", wants="10.0.0.9"))
        assert ips(made.decisions[self.B]) == "10.0.0.0"
        assert made.pending(self.B) is None
        assert made.is_unresolved(self.A)
        assert made.reread(made.services[self.A])
        assert not made.is_unresolved(self.A)
        assert made.take_unblocked() == {self.B}
        assert made.pending(self.B) is not None

    def test_rejected_write_does_not_block(self) -> None:
        made = planner(a_service("a"))
        write = made.pending(self.A)
        assert write is not None
        made.sent(write)
        made.refused(write)
        assert not made.is_unresolved(self.A)
        assert made.pending(self.A) == write

    def test_a_lost_write_that_arrived_is_recognized_as_ours(self) -> None:
        made = planner(a_service("a"))
        lost = made.pending(self.A)
        assert lost is not None
        made.sent(lost)
        change(made, a_service("a", wants="10.0.0.2"))
        decision = change(made, replace(a_service("a", wants="10.0.0.2", version="2"), recorded=lost.after))["a"]
        assert (decision.outcome, decision.events, ips(decision)) == (Outcome.KEPT, (), "10.0.0.2")
        write = made.pending(self.A)
        assert write is not None
        assert (write.before, write.events_after_write[0].reason) == (lost.after, "IPAllocated")
        assert not made.is_unresolved(self.A)


class TestQuota:
    """The annotation lb.metallb-py.io/max-addresses of a Namespace."""

    def limited(self, *services: Service, config: Config = POOL, **quotas: int) -> Planner:
        made = Planner()
        made.handle(Change(services={one.key: one for one in services}, config=config, quotas=quotas))
        made.check_invariants()
        return made

    def test_quota_limits_ips_per_namespace(self) -> None:
        made = self.limited(a_service("a"), a_service("b", created=1), a_service("c", namespace="x", created=2), default=1)
        assert [ips(one) for one in made.decisions.values()] == ["10.0.0.0", "", "10.0.0.1"]
        refused = made.decisions[ServiceKey("default/b")]
        assert (refused.reason, refused.detail) == (
            Reason.NAMESPACE_QUOTA,
            (
                'namespace "default" would exceed its IP quota of 1, '
                "which includes IPs retained for deleted Services (annotation lb.metallb-py.io/max-addresses)"
            ),
        )

    def test_released_ip_frees_quota(self) -> None:
        made = self.limited(a_service("a"), a_service("b", created=1), default=1)
        assert ips(change(made, gone="a")["b"]) == "10.0.0.1"

    def test_the_quota_is_free_even_if_the_address_went_to_another_namespace(self) -> None:
        waits = a_service("c", namespace="x", wants="10.0.0.0")
        made = self.limited(a_service("a", holds="10.0.0.0"), a_service("b", created=1), waits, default=1)
        found = change(made, gone="a")
        assert (ips(found["c"]), ips(found["b"])) == ("10.0.0.0", "10.0.0.1")

    def test_raised_quota_allocates_and_lowered_quota_keeps_ips(self) -> None:
        made = self.limited(a_service("a"), a_service("b", created=1), default=1)
        assert [ips(one) for one in made.handle(Change(quotas={"default": 2}))] == ["10.0.0.1"]
        assert made.handle(Change(quotas={"default": 0})) == []
        made.check_invariants()
        change(made, seen(made, "a"), seen(made, "b"))
        assert [ips(one) for one in made.decisions.values()] == ["10.0.0.0", "10.0.0.1"]

    def test_a_waiting_service_reports_the_quota_once_another_has_used_it_up(self) -> None:
        user = a_service("holder", namespace="x", holds="10.0.0.0")
        waits = a_service("waits", wants="10.0.0.0")
        made = self.limited(user, waits, default=1)
        assert made.decisions[waits.key].reason is Reason.ADDRESS_IN_USE
        assert change(made, a_service("new"))["waits"].reason is Reason.NAMESPACE_QUOTA

    def test_an_allocation_in_another_namespace_does_not_retry_a_service_at_its_quota(self) -> None:
        made = self.limited(a_service("waits"), default=0, x=1)
        assert change(made, a_service("new", namespace="x")).keys() == {"new"}

    def test_a_shared_address_counts_once(self) -> None:
        sharers = (a_service(name, created=n, sharing_key="k", ports=f"TCP/{n}") for n, name in enumerate("ab", 1))
        made = self.limited(*sharers, default=1)
        assert [ips(one) for one in made.decisions.values()] == ["10.0.0.0", "10.0.0.0"]

    def test_prefer_dual_stack_gets_one_ip_with_quota_for_one(self) -> None:
        prefers = a_service(cluster_ips=TWO_IPS, policy=FamilyPolicy.PREFER_DUAL)
        made = self.limited(prefers, config=DUAL, default=1)
        assert ips(made.decisions[prefers.key]) == "10.0.0.0"
        assert [ips(one) for one in made.handle(Change(quotas={"default": 2}))] == ["10.0.0.0 fc00::"]
        made.check_invariants()

    def test_require_dual_stack_is_refused_with_quota_for_one(self) -> None:
        needs = a_service(cluster_ips=TWO_IPS, policy=FamilyPolicy.REQUIRE_DUAL)
        made = self.limited(needs, config=DUAL, default=1)
        assert made.decisions[needs.key].reason is Reason.NAMESPACE_QUOTA

    def test_service_at_quota_shares_an_ip_of_its_namespace(self) -> None:
        user = a_service("holder", holds="10.0.0.2", pool="default", sharing_key="k")
        joins = a_service("joins", created=1, sharing_key="k", ports="TCP/81")
        made = self.limited(user, joins, default=1)
        assert ips(made.decisions[joins.key]) == "10.0.0.2", "10.0.0.0 is free, but the namespace may have no more"

    def test_pair_at_quota_combines_a_shared_and_a_new_ip(self) -> None:
        user = a_service("holder", holds="10.0.0.2", pool="default", sharing_key="k")
        pair = a_service(
            "pair", created=1, cluster_ips=TWO_IPS, policy=FamilyPolicy.REQUIRE_DUAL, sharing_key="k", ports="TCP/81"
        )
        made = self.limited(user, pair, config=DUAL, default=2)
        assert ips(made.decisions[pair.key]) == "10.0.0.2 fc00::"

    def test_service_at_quota_shares_an_ip_allocated_in_the_same_pass(self) -> None:
        old = a_service("old", created=1, sharing_key="k", ports="TCP/81")
        made = self.limited(old, a_service("none", namespace="x"), default=0)
        assert ips(made.decisions[old.key]) == ""
        young = a_service("young", created=9, holds="10.0.0.3", pool="default", sharing_key="k")
        found = made.handle(Change(services={young.key: young}, quotas={"default": 1}))
        made.check_invariants()
        assert {one.service: ips(one) for one in found} == {"default/young": "10.0.0.3", "default/old": "10.0.0.3"}

    def test_retained_ip_counts_against_the_quota(self) -> None:
        kept = a_service("kept", keep_for_s=60.0)
        made = self.limited(kept, default=1)
        made.handle(Change(services={kept.key: None}, now=1.0))
        other = a_service("other", created=1)
        (refused,) = made.handle(Change(services={other.key: other}, now=1.0))
        assert refused.reason is Reason.NAMESPACE_QUOTA
        made.handle(Change(services={kept.key: replace(kept, uid="new", version="9")}, now=2.0))
        assert (ips(made.decisions[kept.key]), ips(made.decisions[other.key])) == ("10.0.0.0", "")
        made.check_invariants()

    def test_a_second_address_counts_too(self) -> None:
        prefers = a_service(cluster_ips=TWO_IPS, policy=FamilyPolicy.PREFER_DUAL, holds="10.0.0.0", pool="default")
        made = self.limited(prefers, config=DUAL, default=1)
        problem_event = made.decisions[ServiceKey("default/web")].problem_event
        assert problem_event is not None
        assert problem_event.reason == "AdditionalAssignFailed"
        assert [ips(one) for one in made.handle(Change(quotas={}))] == ["10.0.0.0 fc00::"]


class TestReserved:
    """The annotation lb.metallb-py.io/reserved of a pool."""

    CONFIG = a_config(a_pool("default", "10.0.0.0/30", reserved="10.0.0.0,10.0.0.2-10.0.0.9"))

    def test_reserved_ip_is_assigned_only_on_request(self) -> None:
        made = planner(
            a_service("a"), a_service("b", created=1), a_service("c", created=2, wants="10.0.0.2"), config=self.CONFIG
        )
        assert [ips(made.decisions[ServiceKey(f"default/{name}")]) for name in "abc"] == ["10.0.0.1", "", "10.0.0.2"]
        assert made.decisions[ServiceKey("default/b")].detail == (
            'no available IPs: pool "default" has no free IPv4 address (all 4 in use or reserved)'
        )
        change(made, gone="c")
        assert ips(made.decisions[ServiceKey("default/b")]) == "", "it is reserved again"

    def test_user_keeps_a_newly_reserved_ip(self) -> None:
        made = planner(a_service(holds="10.0.0.2", pool="default"))
        assert not change(made, config=self.CONFIG)["web"].events
        assert ips(made.decisions[ServiceKey("default/web")]) == "10.0.0.2"

    def test_reserved_ip_is_shared_only_on_request(self) -> None:
        config = a_config(a_pool("default", "10.0.0.0/32", reserved="10.0.0.0"))
        asks = a_service("a", wants="10.0.0.0", sharing_key="k")
        made = planner(asks, a_service("b", created=1, sharing_key="k", ports="TCP/81"), config=config)
        assert [ips(made.decisions[ServiceKey(f"default/{name}")]) for name in "ab"] == ["10.0.0.0", ""]


class TestAssignedCondition:
    """The AddressAssigned condition."""

    def test_existing_service_gets_no_condition_until_it_changes(self) -> None:
        made = planner(a_service(holds="10.0.0.0", pool="default"))
        assert made.pending(ServiceKey("default/web")) is None
        change(made, a_service(holds="10.0.0.0", pool="default", wants="10.0.0.1"))
        write = made.pending(ServiceKey("default/web"))
        assert write is not None
        assert write.after.condition == AssignedCondition(True, "HoldsAddress", '10.0.0.1 from pool "default"')

    def test_unchanged_condition_is_not_rewritten(self) -> None:
        made = planner(a_service("a"), a_service("b", created=1), config=a_config(a_pool("default", "10.0.0.0/32")))
        change(made, seen(made, "a"), seen(made, "b"))
        assert made.pending(ServiceKey("default/a")) is None
        assert made.pending(ServiceKey("default/b")) is None
        change(made, replace(seen(made, "b", "3"), labels={"a": "b"}))
        assert made.pending(ServiceKey("default/b")) is None

    def test_invalid_request_of_a_user_keeps_the_condition_true(self) -> None:
        made = planner(a_service(holds="10.0.0.0", pool="default", problem="unreadable"))
        write = made.pending(ServiceKey("default/web"))
        assert write is not None
        assert write.after == Recorded(
            addresses("10.0.0.0"),
            write.before.pool,
            condition=AssignedCondition(True, "BadRequest", "unreadable"),
            noted_ips=addresses("10.0.0.0"),
        )

    def test_type_change_removes_the_condition(self) -> None:
        made = planner(a_service(), config=POOL)
        change(made, seen(made, "web"))
        change(made, replace(seen(made, "web", "3"), load_balancer=False))
        write = made.pending(ServiceKey("default/web"))
        assert write is not None
        assert write.after == Recorded()

    def test_type_change_removes_the_condition_of_a_pending_service(self) -> None:
        made = planner(a_service(lb_class="x", cluster_ips=""), lb_class="x")
        change(made, replace(seen(made, "web"), load_balancer=False, load_balancer_class="", version="3"))
        write = made.pending(ServiceKey("default/web"))
        assert write is not None
        assert write.after == Recorded()

    def test_edited_condition_is_restored(self) -> None:
        made = planner(a_service())
        change(made, seen(made, "web"))
        edited = seen(made, "web", "3")
        change(
            made,
            replace(
                edited, recorded=msgspec.structs.replace(edited.recorded, condition=AssignedCondition(False, "Nonsense", ""))
            ),
        )
        write = made.pending(ServiceKey("default/web"))
        assert write is not None
        assert write.after == made.decisions[ServiceKey("default/web")].desired


ONE = a_config(a_pool("default", "10.0.0.0/32"))


class TestSharing:
    """Services that use one address together."""

    def sharer(
        self, name: str, made: Planner | None = None, *, ports: str = "TCP/80", backend: str = "", key: str = "k"
    ) -> Service:
        now = a_service(name, created=ord(name[0]), sharing_key=key, ports=ports, backend=backend)
        return now if made is None or now.key not in made.services else replace(seen(made, name), sharing=now.sharing)

    def test_services_with_one_key_and_different_ports_get_one_address(self) -> None:
        made = planner(self.sharer("a"), self.sharer("b", ports="UDP/80"), self.sharer("c"), config=ONE)
        assert [ips(made.decisions[ServiceKey(f"default/{name}")]) for name in "abc"] == ["10.0.0.0", "10.0.0.0", ""]
        refused = made.decisions[ServiceKey("default/c")]
        assert refused.detail == (
            'no available IPs: pool "default" has no free IPv4 address'
            ' (all 1 in use, none can be shared with sharing key "k": port TCP/80 is already in use on "10.0.0.0" by default/a)'
        )

    @pytest.mark.parametrize(
        ("difference", "obstacle"),
        [
            ({"backend": "app=b"}, "default/a has 10.0.0.0, but Services that share an IP must have the same externalTraffic"),
            ({"key": "typo"}, "no Service on an assignable IP has that key"),
        ],
    )
    def test_a_refusal_names_the_obstacle_to_sharing(self, difference: dict[str, str], obstacle: str) -> None:
        made = planner(self.sharer("a"), self.sharer("b", ports="TCP/81", **difference), config=ONE)
        assert obstacle in made.decisions[ServiceKey("default/b")].detail

    def test_a_refusal_follows_a_new_user(self) -> None:
        made = planner(self.sharer("b"), self.sharer("c", ports="TCP/81", backend="app=c"), config=ONE)
        change(made, self.sharer("a", ports="TCP/82"))
        assert "default/a has 10.0.0.0" in made.decisions[ServiceKey("default/c")].detail

    def test_services_are_reconsidered_when_sharing_the_ip_and_conditions_change(self) -> None:
        made = planner(self.sharer("a"), self.sharer("b", ports="TCP/81"), config=ONE)
        change(made, seen(made, "a"), seen(made, "b"))

        def held() -> str:
            return "".join(name for name in "ab" if made.decisions[ServiceKey(f"default/{name}")].recorded.addresses)

        assert held() == "ab"
        found = change(made, self.sharer("b", made, ports="TCP/81", backend="app=web"))
        assert held() == "a"
        assert "ClearAssignment" in [notice.reason for notice in found["b"].events]
        assert "ClearAssignment" not in str(found.get("a", ""))
        found = change(made, self.sharer("a", made, backend="app=web"))
        assert held() == "ab"
        assert set(found) == {"a", "b"}
        change(made, seen(made, "b", "9"))
        change(made, self.sharer("a", made, backend="app=other"))
        assert held() == "b"
        change(made, self.sharer("b", made, ports="TCP/81", backend="app=other"))
        assert held() == "ab"

    def test_freed_port_serves_the_oldest_eligible_service(self) -> None:
        made = planner(self.sharer("a"), self.sharer("z", key="other"), self.sharer("c"), self.sharer("d"), config=ONE)
        found = change(made, self.sharer("a", made, ports="TCP/443"))
        assert {name: ips(one) for name, one in found.items()} == {"a": "10.0.0.0", "c": "10.0.0.0", "d": "", "z": ""}

    def test_adding_a_sharing_key_serves_pending_services(self) -> None:
        made = planner(a_service("a"), self.sharer("b", ports="TCP/81"), config=ONE)
        assert ips(made.decisions[ServiceKey("default/b")]) == ""
        found = change(made, self.sharer("a", made))
        assert ips(found["b"]) == "10.0.0.0"

    def test_write_waits_only_for_a_departing_sharer(self) -> None:
        made = planner(
            replace(self.sharer("a"), recorded=Recorded(addresses("10.0.0.0"), PoolName("default"))),
            self.sharer("b", ports="TCP/81"),
            config=ONE,
        )
        write = made.pending(ServiceKey("default/b"))
        assert write is not None
        assert write.after.addresses == addresses("10.0.0.0")
        change(made, gone="b")
        change(made, self.sharer("a", made, backend="app=web"), self.sharer("c", key="else"))
        change(made, replace(made.services[ServiceKey("default/a")], load_balancer=False, version="3"))
        change(made, self.sharer("d", key="else", ports="TCP/9"))
        assert ips(made.decisions[ServiceKey("default/c")]) == "10.0.0.0"
        assert made.pending(ServiceKey("default/d")) is None, "a still shows the address, and is to give it up"

    def test_both_addresses_of_a_pair_must_be_shareable(self) -> None:
        pair = {"cluster_ips": TWO_IPS, "policy": FamilyPolicy.REQUIRE_DUAL}
        first = a_service("a", sharing_key="k", **pair)  # type: ignore[arg-type]  # one mapping of several types
        second = a_service("b", created=1, sharing_key="k", ports="TCP/81", **pair)  # type: ignore[arg-type]  # as above
        third = a_service("c", created=2, sharing_key="k", ports="TCP/80", **pair)  # type: ignore[arg-type]  # as above
        made = planner(first, second, third, config=a_config(a_pool("default", "10.0.0.0/32,fc00::/127")))
        found = [ips(made.decisions[ServiceKey(f"default/{name}")]) for name in "abc"]
        assert found == ["10.0.0.0 fc00::", "10.0.0.0 fc00::", ""]

    def test_refusal_names_the_conflicting_port(self) -> None:
        made = planner(*(replace(self.sharer(name), wanted_addresses=addresses("10.0.0.0")) for name in "ab"), config=ONE)
        assert made.decisions[ServiceKey("default/b")].reason is Reason.ADDRESS_IN_USE
        assert made.decisions[ServiceKey("default/b")].detail == 'port TCP/80 is already in use on "10.0.0.0" by default/a'


class TestExhaustionMessages:
    """A refusal's message reflects the end of the pass, and changes only when its cause does."""

    def pair(self, name: str, created: int = 9, *, sharing_key: str = "", ports: str = "TCP/80") -> Service:
        return a_service(
            name,
            created=created,
            cluster_ips=TWO_IPS,
            policy=FamilyPolicy.REQUIRE_DUAL,
            sharing_key=sharing_key,
            ports=ports,
        )

    def test_refusal_names_only_the_family_that_the_pool_lacks(self) -> None:
        made = planner(self.pair("pair"), config=ONE)
        change(made, a_service("single"))
        assert made.decisions[ServiceKey("default/pair")].detail == 'no available IPs: pool "default" has no IPv6 addresses'

    def test_pair_refusal_is_updated_when_the_other_family_runs_out(self) -> None:
        made = planner(a_service("six", cluster_ips="fd00::1"), self.pair("pair"), config=a_config(ONE_OF_EACH))
        assert made.decisions[ServiceKey("default/pair")].detail == (
            'no available IPs: pool "default" has no free IPv6 address (all 1 in use)'
        )
        told = change(made, a_service("four"))["pair"]
        assert told.detail == (
            'no available IPs: pool "default" has no free IPv4 address (all 1 in use)'
            ' and pool "default" has no free IPv6 address (all 1 in use)'
        )
        assert change(made, a_service("five")).keys() == {"five"}

    def test_refusal_reflects_later_allocations_in_the_same_pass(self) -> None:
        made = planner(
            a_service("six", cluster_ips="fd00::1"),
            self.pair("pair", 1),
            a_service("four", created=2),
            config=a_config(ONE_OF_EACH),
        )
        assert "has no free IPv4 address" in made.decisions[ServiceKey("default/pair")].detail

    def test_prefer_dual_stack_refusal_names_both_families(self) -> None:
        made = planner(a_service("four"), replace(self.pair("prefers"), policy=FamilyPolicy.PREFER_DUAL), config=ONE)
        refused = made.decisions[ServiceKey("default/prefers")]
        assert (refused.reason, refused.detail) == (
            Reason.POOL_EXHAUSTED,
            'no available IPs: pool "default" has no free IPv4 address (all 1 in use) and pool "default" has no IPv6 addresses',
        )

    def test_pair_refusal_is_updated_when_sharing_becomes_impossible(self) -> None:
        four = a_service("four", sharing_key="k", ports="TCP/81")
        six = a_service("six", cluster_ips="fd00::1", sharing_key="k")
        made = planner(four, six, self.pair("pair", sharing_key="k"), config=a_config(ONE_OF_EACH))
        assert "IPv4" not in made.decisions[ServiceKey("default/pair")].detail
        told = change(made, a_service("more", sharing_key="k"))
        assert "no free IPv4 address" in told["pair"].detail

    def test_a_second_address_is_refused_for_the_quota_whether_or_not_the_pool_has_one(self) -> None:
        prefers = replace(self.pair("prefers"), policy=FamilyPolicy.PREFER_DUAL, recorded=Recorded(addresses("10.0.0.0")))
        for others in ((), (a_service("six", namespace="other", cluster_ips="fd00::1"),)):
            made = Planner()
            services = {one.key: one for one in (prefers, *others)}
            made.handle(Change(services=services, config=a_config(ONE_OF_EACH), quotas={"default": 1}))
            problem_event = made.decisions[prefers.key].problem_event
            assert problem_event is not None
            assert 'namespace "default" would exceed its IP quota of 1' in problem_event.note


class TestOverwrittenStatus:
    def overwritten(self, made: Planner, holds: str, **more: Any) -> Service:
        service = seen(made, "web")
        change(made, service)
        recorded = msgspec.structs.replace(service.recorded, addresses=addresses(holds), **more)
        return replace(service, recorded=recorded, version="3")

    def second_in_the_pool(self) -> Planner:
        made = planner(a_service("first", created=1), a_service(created=2))
        change(made, replace(made.services["default/first"], load_balancer=False))
        return made

    @pytest.mark.parametrize("restarted", [False, True])
    @pytest.mark.parametrize(
        ("holds", "plain"),
        [
            ("192.0.2.1", True),
            ("10.0.0.2 10.0.0.3", True),
            ("10.0.0.1 192.0.2.1", True),
            ("", True),
            ("", False),
            ("10.0.0.1", False),
        ],
    )
    def test_the_service_gets_its_own_ip_back(self, holds: str, *, plain: bool, restarted: bool) -> None:
        made = self.second_in_the_pool()
        service = self.overwritten(made, holds, plain=plain)
        made = planner() if restarted else made
        decision = change(made, service, a_service("waiting", created=0))["web"]
        assert (ips(decision), decision.events) == ("10.0.0.1", ())
        write = made.pending(service.key)
        assert write is not None
        assert write.reverts

    @pytest.mark.parametrize(("reason", "own"), [("HoldsAddress", "10.0.0.1"), ("AddressInUse", "10.0.0.0")])
    def test_after_a_restart_the_reason_of_the_condition_counts_and_not_its_wording(self, reason: str, own: str) -> None:
        condition = AssignedCondition(True, reason, "10.0.0.1 in other words")
        service = self.overwritten(self.second_in_the_pool(), "192.0.2.1", condition=condition)
        assert ips(change(planner(), service)["web"]) == own

    @pytest.mark.parametrize("refused", [{"problem": "unreadable"}, {"cluster_ips": "10.96.0.1 10.96.0.2"}])
    def test_a_refused_service_without_a_condition_is_restored_in_one_write(self, refused: dict[str, Any]) -> None:
        service = a_service(holds="10.0.0.1", pool="default", plain=False, **refused)
        made = planner(service)
        write = made.pending(service.key)
        assert write is not None
        assert (write.after.addresses, write.after.plain) == (addresses("10.0.0.1"), True)
        change(made, seen(made, "web"))
        assert made.pending(service.key) is None

    def test_manually_written_pool_ip_is_accepted(self) -> None:
        made = self.second_in_the_pool()
        decision = change(made, self.overwritten(made, "10.0.0.3"))["web"]
        assert (ips(decision), decision.reverts) == ("10.0.0.3", False)

    def test_clearing_status_and_annotation_reallocates(self) -> None:
        made = planner(a_service(holds="10.0.0.1", pool="default"))
        decision = change(made, self.overwritten(made, "", pool=None))["web"]
        assert (ips(decision), decision.reverts) == ("10.0.0.0", False)

    def test_new_request_overrides_restoring_the_ip(self) -> None:
        made = self.second_in_the_pool()
        service = replace(self.overwritten(made, "192.0.2.1"), wanted_addresses=addresses("10.0.0.3"))
        assert ips(change(made, service)["web"]) == "10.0.0.3"

    def test_a_service_recreated_with_the_annotation_is_new(self) -> None:
        made = self.second_in_the_pool()
        decision = change(made, replace(self.overwritten(made, "", condition=None), uid="another"))["web"]
        assert (decision.outcome, decision.reverts) == (Outcome.ASSIGNED, False)

    def test_after_a_restart_it_takes_no_ip_from_a_younger_user(self) -> None:
        service = self.overwritten(self.second_in_the_pool(), "192.0.2.1")
        decisions = change(planner(), service, a_service("young", created=9, holds="10.0.0.1", pool="default"))
        assert (ips(decisions["young"]), ips(decisions["web"])) == ("10.0.0.1", "10.0.0.0")


def test_a_full_plan_is_the_first_step_of_a_planner() -> None:
    world = a_world(a_service("a"), a_service("b", holds="192.168.20.21", pool="default"))
    decisions = plan(world)
    assert {key: ips(one) for key, one in decisions.items()} == {"default/a": "192.168.20.20", "default/b": "192.168.20.21"}


def test_internal_error_keeps_the_ip_and_is_isolated() -> None:
    selecting = Selector((Requirement("a", "In", frozenset("b")),))
    config = a_config(a_pool("default", "10.0.0.0/30", selectors=(selecting,)))
    labels = {"a": "b"}
    made = planner(a_service("old", labels=labels), a_service("other", labels=labels), config=config)
    had = made.decisions[ServiceKey("default/old")].recorded.addresses
    told = change(
        made,
        replace(a_service("old", version="2"), labels=UnreadableLabels()),
        replace(a_service("new"), labels=UnreadableLabels()),
        a_service("young", labels=labels),
    )
    assert (told["old"].recorded.addresses, told["new"].recorded.addresses) == (had, ())
    assert [type(told[name].failure) for name in ("old", "new", "young")] == [RuntimeError, RuntimeError, type(None)]
    assert told["old"].reason is told["new"].reason is Reason.FAILED
    assert len({*had, *told["young"].recorded.addresses, *made.decisions[ServiceKey("default/other")].recorded.addresses}) == 3
    made.check_invariants()
    assert change(made, a_service("old", labels=labels, version="3"))["old"].recorded.addresses == had


def test_an_internal_error_in_the_last_step_replaces_the_earlier_decision() -> None:
    made = planner(a_service())
    not_a_number = replace(seen(made, "web"), keep_for_s="60")
    (decision,) = made.handle(Change(services={not_a_number.key: not_a_number}))
    assert (decision.reason, ips(decision)) == (Reason.FAILED, "10.0.0.0")
    assert made.decisions[not_a_number.key] is decision


def test_nothing_is_released_before_the_first_pool_was_seen() -> None:
    made = Planner()
    both = [a_service(name, holds="10.0.0.0", pool="default") for name in ("a", "b")]
    change(made, *both, config=Config())
    assert [made.pending(one.key) for one in both] == [None, None]


def test_a_conflict_with_external_ips_needs_a_common_port_and_ends_with_its_cause() -> None:
    http, listed = frozenset({("TCP", 80)}), addresses("10.0.0.0")
    made = planner(replace(a_service(holds="10.0.0.0", pool="default"), ports=http, external_ips=listed))
    other = replace(a_service("other", load_balancer=False), external_ips=listed)
    assert not change(made, other)["web"].warning
    assert '"default/other"' in change(made, replace(other, ports=http))["web"].warning
    assert not change(made, replace(other, ports=http, external_ips=()))["web"].warning
