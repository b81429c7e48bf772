from __future__ import annotations

import asyncio
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from config.model import ServiceKey
from controller import observe
from controller.observe import Stores
from lab.waiting import until
from metallb_py.kube.objects import Namespace, ObjectKey, ObjectMeta
from metallb_py.kube.resources import IP_ADDRESS_POOLS
from metallb_py.kube.store import generation_fingerprint
from tests.support.builders import a_pool_document
from tests.support.controller.cluster import a_cluster, ips
from tests.support.controller.planners import UnreadableLabels
from tests.support.controller.reconcilers import by_hand, put, with_pool
from tests.support.status_documents import as_document


@pytest.mark.parity("Kubernetes glue > no service is handled before the first lists")
async def test_no_decisions_before_caches_sync(tmp_path: Path) -> None:
    async with a_cluster(tmp_path) as cluster, by_hand(cluster.client) as (reconciler, stores, _):
        put(stores, await cluster.service())
        stores.l2_advertisements.synced = False
        reconciler.reconcile()
        assert as_document(reconciler.status().world) == {
            "ready": False,
            "leads": True,
            "waiting_for": ["L2Advertisement"],
            "services": 0,
            "lb_class": "",
            "pools": {},
            "broken_pools": [],
        }
        await with_pool(cluster, stores)
        stores.l2_advertisements.synced = True
        reconciler.reconcile()
        assert reconciler.status().plan.services["default/web"].addresses == ["192.168.20.20"]


def test_all_kinds_are_waited_for() -> None:
    assert Stores().unsynced == ["Service", "IPAddressPool", "L2Advertisement", "Namespace", "Node", "ConfigurationState"]


async def test_warning_event_is_repeated_only_on_change(tmp_path: Path) -> None:
    async with a_cluster(tmp_path) as cluster, by_hand(cluster.client) as (reconciler, stores, heard):
        await with_pool(cluster, stores)
        for added in ({"metallb.io/address-pool": "nope"}, {"a": "b"}, {"metallb.io/address-pool": "neither"}):
            service = (
                await cluster.change("web", metadata={"annotations": added})
                if heard.events
                else await cluster.service(annotations=added)
            )
            put(stores, service)
            reconciler.reconcile()
            await reconciler.writer.idle()
        assert heard.events == [("web", "AllocationFailed")] * 2
        assert heard.lines.count("address_refused") == 2
        put(stores, await cluster.change("web", metadata={"annotations": {"metallb.io/address-pool": None}}))
        reconciler.reconcile()
        await reconciler.writer.idle()
        put(stores, await cluster.change("web", metadata={"annotations": {"metallb.io/address-pool": "neither"}}))
        reconciler.reconcile()
        await reconciler.writer.idle()
        assert [reason for _, reason in heard.events][2:] == ["IPAllocated", "AllocationFailed"]
        assert "address_released" in heard.lines


async def test_reconcile_failure_triggers_a_resync(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The changed keys that the failed pass had taken out of the stores would be lost otherwise."""
    async with a_cluster(tmp_path) as cluster, by_hand(cluster.client) as (reconciler, stores, _):
        await with_pool(cluster, stores)
        reconciler.reconcile()
        put(stores, await cluster.service())
        with monkeypatch.context() as broken:
            broken.setattr(reconciler.planner, "handle", failing)
            with pytest.raises(ZeroDivisionError):
                reconciler.reconcile()
        async with asyncio.TaskGroup() as group:
            task = group.create_task(reconciler.run(), name="reconcile")
            await cluster.address()
            task.cancel()


def failing(_: object) -> Any:
    raise ZeroDivisionError


async def test_a_service_deleted_while_the_loop_was_down_is_forgotten(tmp_path: Path) -> None:
    async with a_cluster(tmp_path) as cluster, by_hand(cluster.client) as (reconciler, stores, _):
        await with_pool(cluster, stores)
        service = await cluster.service()
        put(stores, service)
        reconciler.reconcile()
        await reconciler.writer.idle()
        stores.services.delete(ObjectKey(service.key))
        stores.services.take_changed()
        async with asyncio.TaskGroup() as group:
            task = group.create_task(reconciler.run(), name="reconcile")
            await until(lambda: ServiceKey("default/web") not in reconciler.planner.services)
            task.cancel()
        assert not list(reconciler.planner.ledger.holdings())


@pytest.mark.parity("Kubernetes glue > a configuration that means the same is not handled again")
async def test_equivalent_config_is_not_replanned(tmp_path: Path) -> None:
    async with a_cluster(tmp_path) as cluster, by_hand(cluster.client) as (reconciler, stores, heard):
        await with_pool(cluster, stores)
        reconciler.reconcile()
        pool = stores.pools.get(ObjectKey("metallb-system/default"))
        assert pool is not None
        stores.pools.delete(pool.key)
        stores.pools.put(pool, generation_fingerprint)
        reconciler.reconcile()
        assert heard.lines.count("configuration_loaded") == 1


async def test_a_service_that_waits_for_another_one_is_shown_as_pending(tmp_path: Path) -> None:
    async with a_cluster(tmp_path) as cluster, by_hand(cluster.client) as (reconciler, stores, _):
        await with_pool(cluster, stores)
        put(stores, await cluster.service("a"))
        reconciler.reconcile()
        await reconciler.writer.idle()
        await cluster.change("a", spec={"loadBalancerIP": "192.168.20.22"})
        put(stores, await cluster.get("a"))
        put(stores, await cluster.service("b", loadBalancerIP="192.168.20.20"))
        reconciler.reconcile()
        assert as_document(reconciler.status().pending_writes["default/b"]) == {"state": "waiting for another Service"}
        await reconciler.writer.idle()
        assert (ips(await cluster.get("a")), ips(await cluster.get("b"))) == ("192.168.20.22", "192.168.20.20")


async def test_two_services_swap_their_addresses(tmp_path: Path) -> None:
    async with a_cluster(tmp_path) as cluster, by_hand(cluster.client) as (reconciler, stores, _):
        await with_pool(cluster, stores)
        for name in "ab":
            put(stores, await cluster.service(name))
            reconciler.reconcile()
            await reconciler.writer.idle()
        for name, wanted in (("a", "192.168.20.21"), ("b", "192.168.20.20")):
            await cluster.change(name, spec={"loadBalancerIP": wanted})
            put(stores, await cluster.get(name))
        reconciler.reconcile()
        await reconciler.writer.idle()
        assert (ips(await cluster.get("a")), ips(await cluster.get("b"))) == ("192.168.20.21", "192.168.20.20")
        assert reconciler.counters.writes == 6


async def test_unreadable_namespace_keeps_its_quota_and_is_isolated(tmp_path: Path) -> None:
    def namespace(name: str, annotations: dict[str, str], version: str) -> Namespace:
        metadata = ObjectMeta(name=name, uid=name, resource_version=version, annotations=annotations)
        return Namespace(metadata=metadata)

    async with a_cluster(tmp_path) as cluster, by_hand(cluster.client) as (reconciler, stores, heard):
        await with_pool(cluster, stores)
        for name in ("a", "b"):
            stores.namespaces.put(namespace(name, {observe.MAX_ADDRESSES: "3"}, "1"), id)
        reconciler.reconcile()
        assert reconciler.planner.quotas == {"a": 3, "b": 3}
        stores.namespaces.put(namespace("a", UnreadableLabels(a="b"), "2"), id)
        stores.namespaces.put(namespace("b", {observe.MAX_ADDRESSES: "4"}, "2"), id)
        reconciler.reconcile()
        assert reconciler.planner.quotas == {"a": 3, "b": 4}
        assert heard.lines.count("object_failed") == 1
        assert [one["object"] for one in as_document(reconciler.status().failures.objects)] == ["Namespace a"]


async def test_decision_failure_is_logged_and_isolated(tmp_path: Path) -> None:
    async with a_cluster(tmp_path) as cluster, by_hand(cluster.client) as (reconciler, stores, heard):
        allocation = {"serviceSelectors": [{"matchLabels": {"a": "b"}}]}
        pool = a_pool_document("main", ["10.0.0.0/24"], serviceAllocation=allocation)
        stores.pools.put(IP_ADDRESS_POOLS.from_mapping(pool), generation_fingerprint)
        for name in ("bad", "good"):
            put(stores, await cluster.service(name))
            seen = stores.services.get(ObjectKey(f"default/{name}"))
            assert seen is not None
            stores.services.put(replace(seen, labels=UnreadableLabels() if name == "bad" else {"a": "b"}), id)
        reconciler.reconcile()
        plan = as_document(reconciler.status().plan.services)
        assert (plan["default/bad"]["reason"], plan["default/good"]["reason"]) == ("FAILED", "ASSIGNED")
        assert heard.lines.count("object_failed") == 1
        assert ("bad", "DecisionFailed") in heard.events
