from __future__ import annotations

import time
from typing import Any

import pytest

from config.model import PoolName, ServiceKey
from config.text import INT64_MAX
from controller import observe
from controller.decide.ipam.ledger import Ledger
from controller.observe import PoolCounters
from controller.pool_status import counters
from lab.waiting import until
from metallb_py.kube.client import PatchKind
from metallb_py.kube.objects import RawObject
from metallb_py.kube.resources import IP_ADDRESS_POOLS
from tests.support.builders import NAMESPACE, a_config, a_pool, addresses
from tests.support.controller.cluster import Cluster


@pytest.mark.parametrize(
    ("ranges", "avoid", "four", "six"),
    [
        ("10.0.0.0/24", False, 256, 0),
        ("10.0.0.0/24,10.0.1.0/25", False, 384, 0),
        ("10.0.0.0/24,10.0.1.0/25", True, 381, 0),
        ("10.0.0.0/24,10.0.1.0/25,fc00::/64", True, 381, INT64_MAX),
        ("1.2.3.0/31,fc00::/127", True, 1, 2),
        ("1.2.3.0/32", True, 0, 0),
        ("fc00::/64,10.0.0.0/24", False, 256, INT64_MAX),
    ],
)
@pytest.mark.parity(
    "Allocator > counts > /24",
    "Allocator > counts > /24 and /25",
    "Allocator > counts > /24 and /25 with avoidBuggyIPs",
    "Allocator > counts > with a /64",
    "Allocator > counts > /31 at .0 with avoidBuggyIPs, and /127",
)
def test_the_counters_of_a_fresh_pool(ranges: str, avoid: object, four: int, six: int) -> None:
    ledger = Ledger(a_config(a_pool("p", ranges, avoid_buggy_ips=bool(avoid))))
    found = counters(ledger, PoolName("p"))
    assert (found.assigned_ipv4, found.assigned_ipv6, found.available_ipv4, found.available_ipv6) == (0, 0, four, six)


def test_shared_ip_counts_once_and_only_changed_pools_are_updated() -> None:
    ledger = Ledger(a_config(a_pool("p", "10.0.0.0/31"), a_pool("q", "10.0.1.0/31")))
    assert ledger.take_touched() == {"p", "q"}
    ledger.claim(ServiceKey("ns/a"), addresses("10.0.0.0"))
    assert ledger.take_touched() == {"p"}
    assert counters(ledger, PoolName("p")).available_ipv4 == 1
    assert ledger.take_touched() == frozenset()


@pytest.mark.parametrize("status", [None, {}, {"assignedIPv4": "x"}, {"assignedIPv4": 1}])
def test_foreign_status_counts_as_missing(status: Any) -> None:
    assert observe.pool_status(RawObject(document={"status": status})) is None


async def status_of(cluster: Cluster, name: str = "default") -> PoolCounters | None:
    return observe.pool_status(await cluster.client.get(IP_ADDRESS_POOLS, name, NAMESPACE))


async def until_status(cluster: Cluster, in_use: int, free: int, name: str = "default") -> None:
    expected = PoolCounters(assigned_ipv4=in_use, assigned_ipv6=0, available_ipv4=free, available_ipv6=0)

    async def condition_met() -> bool:
        return await status_of(cluster, name) == expected

    await until(condition_met)


@pytest.mark.parity(
    "Kubernetes glue > IPAddressPool status > written on creation",
    "Kubernetes glue > IPAddressPool status > written on a change",
    "Kubernetes glue > IPAddressPool status > an edit is reverted",
)
async def test_pool_status_shows_usage_and_reverts_edits(cluster: Cluster) -> None:
    await cluster.pool()
    async with cluster.controlled():
        await until_status(cluster, 0, 3)
        await cluster.service("a")
        await cluster.service("b")
        await until_status(cluster, 2, 1)
        await cluster.client.patch(
            IP_ADDRESS_POOLS,
            "default",
            {"status": {"assignedIPv4": 77, "availableIPv4": 0}},
            namespace=NAMESPACE,
            subresource="status",
            kind=PatchKind.MERGE,
        )
        await until_status(cluster, 2, 1)
        await cluster.change_pool("default", addresses=["192.168.20.20-192.168.20.29"])
        await until_status(cluster, 2, 8)
        await cluster.pool("second", "10.9.0.0/31")
        await until_status(cluster, 0, 2, "second")
    before = (await cluster.client.get(IP_ADDRESS_POOLS, "default", NAMESPACE)).metadata.resource_version
    async with cluster.controlled():
        await cluster.quiet()
        assert (await cluster.status())["pending_pool_statuses"] == []
    after = (await cluster.client.get(IP_ADDRESS_POOLS, "default", NAMESPACE)).metadata.resource_version
    assert after == before, "a restart writes nothing"


async def test_pool_status_writes_are_batched(cluster: Cluster) -> None:
    await cluster.pool("default", "192.168.20.0/24")
    async with cluster.controlled():
        await until_status(cluster, 0, 256)
        started = time.monotonic()
        before = await cluster.client.get(IP_ADDRESS_POOLS, "default", NAMESPACE)
        for number in range(40):
            await cluster.service(f"s{number}")
        await until_status(cluster, 40, 216)
        seconds = time.monotonic() - started
        watch = cluster.client.watch(
            IP_ADDRESS_POOLS, resource_version=before.metadata.resource_version, namespace=NAMESPACE, timeout_s=1
        )
        seen = [event.object async for event in watch if event.object is not None]
        assert len(seen) <= 1 + 2 * seconds, "two writes a second, not one per Service"
