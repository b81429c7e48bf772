from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from config.model import PoolName, ServiceKey
from config.rules import NOTED_IPS, RESTRICTED_POOL
from controller import observe
from controller.apply import reference, replacement, status_patch
from controller.decide.world import AssignedCondition, Recorded
from controller.decide.writes import Write
from lab.waiting import until
from metallb_py.kube.errors import Forbidden
from metallb_py.kube.objects import ObjectReference, RawObject, Service
from metallb_py.kube.resources import IP_ADDRESS_POOLS, SERVICES
from metallb_py.kube.store import generation_fingerprint
from tests.support.builders import addresses
from tests.support.controller.cluster import a_cluster, annotation, ips
from tests.support.controller.reconcilers import by_hand, put, with_pool
from tests.support.status_documents import as_document
from tests.unit.metallb_py.kube.responder import Line, Request, connected, responding

DEFAULT = PoolName("default")


def a_write(before: Recorded, after: Recorded) -> Write:
    return Write(service=ServiceKey("default/web"), uid="u", version="7", before=before, after=after)


NOW = "2026-01-02T03:04:05Z"
NONE, ONE = Recorded(), Recorded(addresses("192.0.2.1"), DEFAULT)


@pytest.mark.parametrize(
    ("before", "after", "annotations", "status"),
    [
        (NONE, ONE, {"metallb.io/ip-allocated-from-pool": "default"}, {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}),
        (ONE, NONE, {"metallb.io/ip-allocated-from-pool": None}, {"loadBalancer": {"ingress": None}}),
        (Recorded(addresses("192.0.2.1")), ONE, {"metallb.io/ip-allocated-from-pool": "default"}, None),
        (Recorded(ONE.addresses, DEFAULT, plain=False), ONE, None, {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}),
        (
            ONE,
            Recorded(addresses("192.0.2.1 fc00::1"), DEFAULT),
            None,
            {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}, {"ip": "fc00::1"}]}},
        ),
    ],
)
def test_patch_has_only_changed_fields_and_a_resource_version(
    before: Recorded, after: Recorded, annotations: Any, status: Any
) -> None:
    patch = status_patch(a_write(before, after), NOW)
    assert patch["metadata"] == {"resourceVersion": "7"} | ({} if annotations is None else {"annotations": annotations})
    assert patch.get("status") == status


def test_put_preserves_foreign_fields() -> None:
    document = {
        "kind": "Service",
        "metadata": {"name": "web", "annotations": {"a": "b", observe.ALLOCATED_FROM_POOL: "old"}},
        "spec": {"type": "LoadBalancer"},
        "status": {"conditions": [{"type": "Ready"}], "loadBalancer": {"ingress": [{"hostname": "x"}]}},
    }
    whole = replacement(a_write(NONE, ONE), document, NOW)
    assert whole["metadata"]["annotations"] == {"a": "b", observe.ALLOCATED_FROM_POOL: "default"}
    assert whole["status"] == {"conditions": [{"type": "Ready"}], "loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}
    cleared = replacement(a_write(ONE, NONE), {"metadata": {}, "status": {}}, NOW)
    assert cleared == {"metadata": {"annotations": {}}, "status": {"loadBalancer": {}}}


YES, NO, OTHER_NO = (
    AssignedCondition(True, "HoldsAddress", "m"),
    AssignedCondition(False, "PoolExhausted", "m"),
    AssignedCondition(False, "NoPools", "n"),
)


def a_condition(status: str, reason: str, message: str, since: str = "") -> dict[str, str]:
    made = {"type": observe.ADDRESS_ASSIGNED, "status": status, "reason": reason, "message": message}
    return made | ({"lastTransitionTime": since} if since else {})


@pytest.mark.parametrize(
    ("before", "after", "conditions"),
    [
        (None, YES, [a_condition("True", "HoldsAddress", "m", "1970-01-01T00:00:00Z")]),
        (NO, YES, [a_condition("True", "HoldsAddress", "m", NOW)]),
        (NO, OTHER_NO, [a_condition("False", "NoPools", "n")]),
        (YES, YES, None),
        (None, None, None),
        (YES, None, [{"type": observe.ADDRESS_ASSIGNED, "$patch": "delete"}]),
    ],
)
def test_the_condition_is_patched_only_when_it_changes(
    before: AssignedCondition | None, after: AssignedCondition | None, conditions: Any
) -> None:
    patch = status_patch(a_write(replace(ONE, condition=before), replace(ONE, condition=after)), NOW)
    assert patch.get("status") == (None if conditions is None else {"conditions": conditions})


def test_only_a_new_ip_is_assigned_now() -> None:
    """Speakers probe an IP that has just been assigned. One that MetalLB has assigned must not wait for that."""
    assigned = replace(ONE, condition=YES)
    for before, since in ((NONE, NOW), (ONE, "1970-01-01T00:00:00Z")):
        write = a_write(before, assigned)
        for written in (status_patch(write, NOW), replacement(write, {}, NOW)):
            assert written["status"]["conditions"] == [a_condition("True", "HoldsAddress", "m", since)]


def test_put_preserves_other_conditions() -> None:
    ready = {"type": "Ready", "status": "True"}
    old = a_condition("False", "PoolExhausted", "m", "2020-01-01T00:00:00Z")
    document = {"metadata": {}, "status": {"conditions": [old, ready]}}
    still = replacement(a_write(NONE, replace(NONE, condition=OTHER_NO)), document, NOW)
    assert still["status"]["conditions"] == [ready, a_condition("False", "NoPools", "n", "2020-01-01T00:00:00Z")]
    turned = replacement(a_write(NONE, replace(ONE, condition=YES)), document, NOW)
    assert turned["status"]["conditions"] == [ready, a_condition("True", "HoldsAddress", "m", NOW)]
    gone = replacement(a_write(ONE, NONE), document, NOW)
    assert gone["status"]["conditions"] == [ready]


def test_an_event_points_at_the_service() -> None:
    expected = ObjectReference(api_version="v1", kind="Service", namespace="default", name="web", uid="u", resource_version="7")
    assert reference(ServiceKey("default/web"), "u", "7") == expected


class TestConflicts:
    async def test_conflict_from_an_irrelevant_change_is_retried_immediately(self, tmp_path: Path) -> None:
        async with a_cluster(tmp_path) as cluster, by_hand(cluster.client) as (reconciler, stores, heard):
            await with_pool(cluster, stores)
            put(stores, await cluster.service())
            await cluster.change("web", metadata={"annotations": {"example.com/a": "b"}})
            reconciler.reconcile()
            await reconciler.writer.idle()
            service = await cluster.get()
            assert (ips(service), annotation(service)) == ("192.168.20.20", "default")
            assert heard.events == [("web", "IPAllocated")]
            put(stores, service)
            reconciler.reconcile()
            assert not reconciler.planner.unconfirmed
            assert reconciler.counters.writes == 1

    async def test_changed_request_is_replanned_before_writing(self, tmp_path: Path) -> None:
        async with a_cluster(tmp_path) as cluster, by_hand(cluster.client) as (reconciler, stores, heard):
            await with_pool(cluster, stores)
            put(stores, await cluster.service())
            changed = await cluster.change("web", spec={"loadBalancerIP": "192.168.20.22"})
            reconciler.reconcile()
            await reconciler.writer.idle()
            assert ips(await cluster.get()) == ""
            assert "status_write_failed" in heard.lines
            assert reconciler.status().pending_writes["default/web"].state == "waiting to retry"
            put(stores, changed)
            reconciler.reconcile()
            await reconciler.writer.idle()
            assert ips(await cluster.get()) == "192.168.20.22"
            assert reconciler.status().pending_writes == {}

    async def test_write_uses_the_newest_cached_version(self, tmp_path: Path) -> None:
        async with a_cluster(tmp_path) as cluster, by_hand(cluster.client) as (reconciler, stores, _):
            await with_pool(cluster, stores)
            put(stores, await cluster.service())
            changed = await cluster.change("web", metadata={"annotations": {"example.com/a": "b"}})
            reconciler.reconcile()
            put(stores, changed)
            await reconciler.writer.idle()
            assert ips(await cluster.get()) == "192.168.20.20"
            assert reconciler.counters.update_errors == 0

    async def test_no_write_while_a_replan_is_pending(self, tmp_path: Path) -> None:
        async with a_cluster(tmp_path) as cluster, by_hand(cluster.client) as (reconciler, stores, _):
            await with_pool(cluster, stores)
            put(stores, await cluster.service())
            changed = await cluster.change("web", spec={"loadBalancerIP": "192.168.20.22"})
            reconciler.reconcile()
            put(stores, changed)
            await reconciler.writer.idle()
            assert ips(await cluster.get()) == ""
            reconciler.reconcile()
            await reconciler.writer.idle()
            assert ips(await cluster.get()) == "192.168.20.22"

    async def test_write_to_a_deleted_service_is_not_retried(self, tmp_path: Path) -> None:
        async with a_cluster(tmp_path) as cluster, by_hand(cluster.client) as (reconciler, stores, heard):
            await with_pool(cluster, stores)
            service = await cluster.service()
            put(stores, service)
            await cluster.client.delete(SERVICES, "web", namespace="default")
            reconciler.reconcile()
            await reconciler.writer.idle()
            assert reconciler.status().pending_writes == {}
            assert heard.events == []
            stores.services.delete(service.key)
            reconciler.reconcile()
            assert not reconciler.planner.services
            assert not list(reconciler.planner.ledger.holdings())

    async def test_reverted_write_is_repeated(self, tmp_path: Path) -> None:
        async with a_cluster(tmp_path) as cluster, by_hand(cluster.client) as (reconciler, stores, _):
            await with_pool(cluster, stores)
            put(stores, await cluster.service())
            reconciler.reconcile()
            await reconciler.writer.idle()
            patch = {
                "metadata": {"annotations": {observe.ALLOCATED_FROM_POOL: None}},
                "status": {"loadBalancer": {"ingress": None}},
            }
            reverted = await cluster.client.patch(SERVICES, "web", patch, namespace="default", subresource="status")
            put(stores, reverted)
            # Consume the change notice, so that only the newer resourceVersion reveals the revert.
            assert stores.services.take_changed() == {"default/web"}
            reconciler.reconcile()
            await reconciler.writer.idle()
            assert ips(await cluster.get()) == "192.168.20.20"


def server_has_a_request(server: Any) -> Callable[[], Awaitable[bool]]:
    async def condition_met() -> bool:
        return bool(server.requests)

    return condition_met


class TestFailures:
    """Responses that a real API server gives only when it fails."""

    def service(self) -> Service:
        document = {
            "metadata": {"name": "web", "namespace": "default", "uid": "u", "resourceVersion": "1"},
            "spec": {"type": "LoadBalancer", "clusterIP": "10.96.0.1"},
        }
        return msgspec.convert(document, Service)

    def pool(self) -> RawObject:
        metadata = {"name": "default", "namespace": "metallb-system"}
        document = {"kind": "IPAddressPool", "metadata": metadata, "spec": {"addresses": ["192.168.20.20/32"]}}
        return IP_ADDRESS_POOLS.from_mapping(document)

    async def test_failed_write_is_retried(self) -> None:
        answers = [500, 429, 422, 200]

        async def answer(_: Request, line: Line) -> None:
            code = answers.pop(0)
            metadata = {"name": "web", "namespace": "default", "resourceVersion": "2"}
            await line.answer(
                code, {"metadata": metadata} if code == 200 else {"kind": "Status", "code": code, "message": "no"}
            )

        async with (
            responding(answer) as server,
            connected(server.url) as client,
            by_hand(client) as (reconciler, stores, heard),
        ):
            stores.pools.put(self.pool(), generation_fingerprint)
            put(stores, self.service())
            reconciler.reconcile()

            async def written() -> bool:
                return reconciler.counters.writes == 1

            assert await until(written)
            assert (reconciler.counters.update_errors, heard.lines.count("status_write_failed")) == (3, 3)
            assert heard.events == [("web", "IPAllocated")]

    async def test_a_rejection_gets_one_event_once_it_lasts(self) -> None:
        async def answer(_: Request, line: Line) -> None:
            await line.answer(403, {"kind": "Status", "code": 403, "message": "no"})

        async with (
            responding(answer) as server,
            connected(server.url) as client,
            by_hand(client) as (reconciler, stores, heard),
        ):
            stores.pools.put(self.pool(), generation_fingerprint)
            put(stores, self.service())
            reconciler.reconcile()
            write = reconciler.next_write(ServiceKey("default/web"))
            for backoff_s, events in ((1, 0), (8, 1), (16, 1)):
                reconciler.failed(write, Forbidden("no", status=403), backoff_s)
                assert heard.events == [("web", "StatusWriteFailed")] * events

    async def test_event_for_a_lost_response_is_emitted_on_confirmation(self) -> None:
        async def answer(_: Request, line: Line) -> None:
            await line.answer(503, {"kind": "Status", "code": 503, "message": "connection lost"}, Retry_After="5")

        async with (
            responding(answer) as server,
            connected(server.url) as client,
            by_hand(client) as (reconciler, stores, heard),
        ):
            stores.pools.put(self.pool(), generation_fingerprint)
            service = self.service()
            put(stores, service)
            reconciler.reconcile()

            async def failed() -> bool:
                return reconciler.counters.update_errors == 1

            assert await until(failed)
            assert heard.events == []
            patch = {"ip": "192.168.20.20"}
            document = {
                "metadata": {
                    "name": "web",
                    "namespace": "default",
                    "uid": "u",
                    "resourceVersion": "2",
                    "annotations": {observe.ALLOCATED_FROM_POOL: "default", NOTED_IPS: "default/web 192.168.20.20"},
                },
                "spec": {"type": "LoadBalancer", "clusterIP": "10.96.0.1"},
                "status": {
                    "loadBalancer": {"ingress": [patch]},
                    "conditions": [a_condition("True", "HoldsAddress", '192.168.20.20 from pool "default"', NOW)],
                },
            }
            put(stores, msgspec.convert(document, Service))
            reconciler.reconcile()
            assert heard.events == [("web", "IPAllocated")]

    async def test_leadership_loss_cancels_writes_in_flight(self) -> None:
        leads = True

        async def answer(_: Request, __: Line) -> None:
            await asyncio.Event().wait()

        async with responding(answer) as server, connected(server.url) as client:
            async with by_hand(client, lambda: leads) as (reconciler, stores, heard):
                stores.pools.put(self.pool(), generation_fingerprint)
                put(stores, self.service())
                reconciler.reconcile()
                await until(server_has_a_request(server))
                assert as_document(reconciler.writer.pending()) == {"default/web": {"state": "writing"}}
                leads = False
                reconciler.reconcile()
                assert reconciler.next_write(ServiceKey("default/web")) is None
            assert heard.events == []
            leads = True
            async with by_hand(client, lambda: leads) as (reconciler, stores, _):
                stores.pools.put(self.pool(), generation_fingerprint)
                put(stores, self.service())
                reconciler.reconcile()
                assert reconciler.next_write(ServiceKey("default/web")) is not None

    async def test_obsolete_write_with_a_lost_response_is_resolved_by_a_read(self) -> None:
        """Until the write is known to have had no effect, its IP must not go to another Service."""
        document = msgspec.to_builtins(self.service())
        document["status"] = {"conditions": [a_condition("False", "NoPools", "no IPAddressPool is configured", NOW)]}
        reads = [503, 200]

        async def answer(request: Request, line: Line) -> None:
            code = reads.pop(0) if request.method == "GET" else 503
            await line.answer(code, document if code == 200 else {"kind": "Status", "code": code, "message": "lost"})

        async with (
            responding(answer) as server,
            connected(server.url) as client,
            by_hand(client) as (reconciler, stores, heard),
        ):
            stores.pools.put(self.pool(), generation_fingerprint)
            put(stores, msgspec.convert(document, Service))
            reconciler.reconcile()

            async def failed() -> bool:
                return reconciler.counters.update_errors == 1

            assert await until(failed)
            stores.pools.delete(self.pool().key)
            reconciler.reconcile()
            key = ServiceKey("default/web")
            assert reconciler.planner.is_unresolved(key)

            async def resolved() -> bool:
                return not reconciler.planner.is_unresolved(key)

            assert await until(resolved)
            assert (reads, "IPAllocated" in str(heard.events)) == ([], False)

    async def test_conflict_retries_are_limited(self) -> None:
        asked = 0

        async def answer(request: Request, line: Line) -> None:
            nonlocal asked
            asked += 1
            if request.method == "PATCH":
                await line.answer(409, {"kind": "Status", "code": 409, "reason": "Conflict", "message": "changed"})
            else:
                metadata = {"name": "web", "namespace": "default", "uid": "u", "resourceVersion": str(asked)}
                await line.answer(200, {"metadata": metadata, "spec": {"type": "LoadBalancer", "clusterIP": "10.96.0.1"}})

        async with (
            responding(answer) as server,
            connected(server.url) as client,
            by_hand(client) as (reconciler, stores, heard),
        ):
            stores.pools.put(self.pool(), generation_fingerprint)
            put(stores, self.service())
            reconciler.reconcile()
            await reconciler.writer.idle()
            assert asked == 10
            assert reconciler.status().pending_writes["default/web"].failures == 1
            assert reconciler.status().failed_writes["service"] == 1
            assert (reconciler.gauges().pending_writes, reconciler.gauges().failures["service"]) == (1, 1)
            assert heard.lines.count("status_write_failed") == 1


def test_the_restricted_pool_is_written_read_back_and_removed() -> None:
    waiting = Recorded(restricted_pool=DEFAULT)
    assert status_patch(a_write(NONE, waiting), NOW)["metadata"]["annotations"] == {RESTRICTED_POOL: "default"}
    assert status_patch(a_write(waiting, NONE), NOW)["metadata"]["annotations"] == {RESTRICTED_POOL: None}
    document = replacement(a_write(NONE, waiting), {"metadata": {"name": "web"}, "spec": {}}, NOW)
    assert observe.service(msgspec.convert(document, Service)).recorded == waiting
    assert replacement(a_write(waiting, NONE), document, NOW)["metadata"]["annotations"] == {}
