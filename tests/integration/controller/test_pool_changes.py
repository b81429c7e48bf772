"""Services keep their IPs through an uninstall, a restore and a GitOps sync, on a real API server."""

from __future__ import annotations

from pathlib import Path

import pytest

from config import crd
from config.kinds import KINDS
from controller.decide import pool_changes
from lab.apiserver.server import serving
from lab.cluster.relay import Listen
from lab.waiting import until
from metallb_py.kube.errors import NotFound
from metallb_py.kube.resources import IP_ADDRESS_POOLS, NAMESPACES
from tests.integration.controller.retention import until_stored
from tests.integration.permissions import tokens
from tests.support.api_servers import CUSTOM_RESOURCES, ROLE_BINDINGS, client_of, define, rbac_in_force
from tests.support.builders import NAMESPACE
from tests.support.controller.cluster import Cluster, annotation, ips
from tests.support.marks import LONG
from tests.support.ports import free_port

POOLS = {"a": "192.168.20.20-192.168.20.29", "b": "192.168.20.30-192.168.20.39"}
HELD = {"films": "192.168.20.25", "music": "192.168.20.35"}
"""Not the lowest IPs, which a Service that lost its own would get."""


async def served(cluster: Cluster) -> None:
    for (pool, addresses), (name, ip) in zip(POOLS.items(), HELD.items(), strict=True):
        await cluster.pool(pool, addresses)
        await cluster.service(name)
        await cluster.write_status(name, {"ip": ip}, pool=pool)


async def held(cluster: Cluster, *pools: str, unconfirmed: bool = False) -> dict[str, str]:
    """Return the Services' IPs once the controller has acted on exactly these pools."""

    async def seen() -> bool:
        status = await cluster.status()
        world = status["world"]
        return world["ready"] and (set(world["pools"]), status["pending_pool_removal"]) == (set(pools), unconfirmed)

    await until(seen)
    await cluster.quiet()
    return {name: ips(await cluster.get(name)) for name in HELD}


async def delete(cluster: Cluster, *pools: str) -> None:
    for name in pools:
        await cluster.client.delete(IP_ADDRESS_POOLS, name, namespace=NAMESPACE)


@pytest.mark.parametrize("first", ["namespace", "permissions"])
async def test_uninstalling_pools_releases_no_ips(cluster: Cluster, first: str) -> None:
    token = (await tokens(cluster))["controller"]
    await served(cluster)
    async with cluster.controlled(token=token):
        assert await held(cluster, "a", "b") == HELD
        if first == "namespace":
            await cluster.client.delete(NAMESPACES, NAMESPACE)
        else:
            await cluster.client.delete(ROLE_BINDINGS, "controller", namespace=NAMESPACE)
            await rbac_in_force(cluster.client)
        await delete(cluster, "a")
        assert await held(cluster, "b") == HELD
        await delete(cluster, "b")
        assert await held(cluster) == HELD


async def test_ips_outlive_the_crd_under_a_running_controller(tmp_path: Path) -> None:
    name = "ipaddresspools.metallb.io"
    async with serving([Listen("127.0.0.1", free_port())], tmp_path / "api") as server, client_of(server) as client:
        cluster = Cluster(server, client, tmp_path)

        async def crd_is_gone() -> bool:
            return name not in [one.metadata.name for one in (await client.list(CUSTOM_RESOURCES))[0]]

        await define(client, *map(crd.definition, KINDS.values()))
        await client.create(NAMESPACES, {"metadata": {"name": NAMESPACE}})
        await until(lambda: client.get(NAMESPACES, "default"), retry=NotFound)
        await served(cluster)
        async with cluster.controlled():
            assert await held(cluster, "a", "b") == HELD
            for _ in range(10 if LONG else 1):
                await client.delete(CUSTOM_RESOURCES, name)
                await until(crd_is_gone)
                assert await held(cluster) == HELD
                await define(client, crd.definition(KINDS["IPAddressPool"]))
                await cluster.pool("b", POOLS["b"])
                assert await held(cluster, "b") == HELD
                await cluster.pool("a", POOLS["a"])
                assert await held(cluster, "a", "b") == HELD


async def test_ips_survive_a_gradual_pool_restore_and_a_restart(cluster: Cluster) -> None:
    await served(cluster)
    await delete(cluster, "a")
    async with cluster.controlled():
        assert 'pool "a", which does not exist yet' in await cluster.event("films", "AwaitsPool")

        async def has_status() -> bool:
            return "status" in (await cluster.client.get(IP_ADDRESS_POOLS, "b", NAMESPACE)).document

        await until(has_status)
        assert await held(cluster, "b") == HELD
    async with cluster.controlled():
        assert await held(cluster, "b") == HELD
        await cluster.pool("a", POOLS["a"])
        assert await held(cluster, "a", "b") == HELD
        assert [one.reason for one in (await cluster.get("films")).status.conditions or ()] == ["HoldsAddress"]


async def test_wait_for_a_missing_pool_times_out(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pool_changes, "ARRIVAL_S", 0.5)
    await served(cluster)
    await delete(cluster, "a")
    async with cluster.controlled():
        await cluster.event("films", "ClearAssignment")
        assert await held(cluster, "b") == HELD | {"films": "192.168.20.30"}


async def test_ips_survive_a_two_step_pool_rename_or_split(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pool_changes, "CONFIRM_S", 600.0)
    await served(cluster)
    async with cluster.controlled():
        assert await held(cluster, "a", "b") == HELD
        await cluster.change_pool("b", addresses=["192.168.20.30-192.168.20.34"])
        await delete(cluster, "a")
        assert await held(cluster, "b", unconfirmed=True) == HELD
        await cluster.pool("renamed", POOLS["a"])
        await cluster.pool("split", "192.168.20.35-192.168.20.39")
        assert await held(cluster, "b", "renamed", "split", unconfirmed=True) == HELD
        assert [annotation(await cluster.get(name)) for name in HELD] == ["renamed", "split"]


async def test_pruned_pools_that_return_one_by_one_after_a_restart_bring_their_ips_back(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    pending = dict.fromkeys(HELD, "")
    await served(cluster)
    async with cluster.controlled():
        assert await held(cluster, "a", "b") == HELD
        await delete(cluster, "a", "b")
        assert await held(cluster) == pending
        for name in HELD:
            await until_stored(cluster, name, previous=True)
    monkeypatch.setattr(pool_changes, "CONFIRM_S", 3600.0)
    async with cluster.controlled():
        assert await held(cluster) == pending
        await cluster.pool("b", POOLS["b"])
        assert await held(cluster, "b") == HELD | {"films": ""}
        await cluster.pool("a", POOLS["a"])
        assert await held(cluster, "a", "b") == HELD


async def test_a_pending_service_waits_for_the_restricted_pool_that_follows_an_open_one(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def is_waiting() -> bool:
        return (await cluster.status())["plan"]["services"]["default/web"]["reason"] != "NO_POOLS"

    monkeypatch.setattr(pool_changes, "CONFIRM_S", 3600.0)
    await cluster.service()
    async with cluster.controlled():
        await cluster.event("web", "AllocationFailed")
        await cluster.pool("a", POOLS["a"])
        await until(is_waiting)
        await cluster.pool("b", POOLS["b"], serviceAllocation={"namespaces": ["default"]})
        assert await cluster.address() == "192.168.20.30"
