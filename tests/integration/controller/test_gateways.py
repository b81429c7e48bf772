"""A Gateway's spec.addresses is assigned to its Service, with the real Gateway CRD.

The tests play the Gateway's implementation: service_of() creates the Service that it would. The controller reports the result
in a condition on the Gateway.
"""

from __future__ import annotations

import asyncio
import re
from pathlib import Path
from typing import Any

import pytest
import yaml

from controller import node_networks
from controller.gateways import status
from controller.gateways.observe import CONDITION, GATEWAYS
from controller.gateways.ownership import FULL_LABELS
from lab.waiting import until
from lbctl.__main__ import main
from metallb_py.kube.client import PatchKind
from metallb_py.kube.errors import NotFound
from metallb_py.kube.resources import PODS, SERVICES
from tests.integration.controller.gateways import DEFINITION, gateway, grant, prepared, service_of
from tests.integration.permissions import granted
from tests.support.api_servers import define
from tests.support.builders import NAMESPACE
from tests.support.controller.cluster import Cluster
from tests.support.lbctl.clusters import a_pod
from tests.support.manual.pages import ROOT, run, steps

Condition = dict[str, Any]


async def conditions(cluster: Cluster, name: str = "web") -> dict[str, Condition]:
    """Return a Gateway's conditions by their type."""
    stored = await cluster.client.get(GATEWAYS, name, "default")
    return {condition["type"]: condition for condition in stored.document["status"]["conditions"]}


async def condition_with(cluster: Cluster, reason: str, name: str = "web") -> Condition:
    """Wait until the Gateway's condition has this reason."""

    async def matching_condition() -> Condition | None:
        try:
            ours = (await conditions(cluster, name)).get(CONDITION)
        except NotFound:
            return None
        return ours if ours is not None and ours["reason"] == reason else None

    condition = await until(matching_condition)
    assert condition is not None
    return condition


async def test_gateway_service_gets_and_retains_its_ip(tmp_path: Path) -> None:
    async with prepared(tmp_path) as account:
        cluster = account.cluster
        async with cluster.controlled("--gateway-addresses", token=account.token):
            await gateway(cluster, "192.168.20.21")
            assert "gateway.networking.k8s.io/gateway-name=web" in (await condition_with(cluster, "ServiceNotFound"))["message"]
            await service_of(cluster, "web", "web-any")
            assert await cluster.address("web-any") == "192.168.20.21"
            assigned = await condition_with(cluster, "AddressesAssigned")
            assert (assigned["status"], assigned["message"]) == ("True", "Service default/web-any has 192.168.20.21")
            assert (await conditions(cluster)).keys() == {"Accepted", "Programmed", CONDITION}

            await cluster.client.delete(SERVICES, "web-any", namespace="default")
            await condition_with(cluster, "ServiceNotFound")
            for name, address in (("a", "192.168.20.20"), ("b", "192.168.20.22")):
                await cluster.service(name)
                assert await cluster.address(name) == address, "the address is kept for the Gateway"
            await service_of(cluster, "web", "web-any")
            assert await cluster.address("web-any") == "192.168.20.21"

            await condition_with(cluster, "AddressesAssigned")
            await cluster.client.patch(GATEWAYS, "web", {"spec": {"addresses": None}}, namespace="default")

            async def condition_is_removed() -> bool:
                return CONDITION not in await conditions(cluster)

            await until(condition_is_removed)
            service = await cluster.get("web-any")
            assert (service.metadata.annotations or {}).keys() == {
                "metallb.io/ip-allocated-from-pool",
                "status.metallb-py.io/ips",
            }
            assert await cluster.address("web-any") == "192.168.20.21"


async def test_neither_another_namespace_nor_auto_assignment_gets_a_gateways_ip(tmp_path: Path) -> None:
    async with prepared(tmp_path) as account, account.cluster.controlled("--gateway-addresses", token=account.token):
        cluster = account.cluster
        await cluster.quiet()
        await gateway(cluster, "192.168.20.20")
        await condition_with(cluster, "ServiceNotFound")
        metadata = {"name": "copy", "labels": dict(zip(FULL_LABELS, ("default", "web"), strict=True))}
        copy = {
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": metadata,
            "spec": {"type": "LoadBalancer", "ports": [{"port": 80}]},
        }
        await cluster.client.create(SERVICES, copy, namespace="kube-public")
        assert "192.168.20.21" in await cluster.event("copy", "IPAllocated", "kube-public")
        await service_of(cluster, "web", "own")
        assert await cluster.address("own") == "192.168.20.20"


@pytest.mark.needs("kubectl")
async def test_gateway_docs_examples_match_output(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with prepared(tmp_path, "192.168.20.40-192.168.20.60") as account:
        cluster = account.cluster
        monkeypatch.setenv("KUBECONFIG", str(cluster.server.kubeconfig))
        page = steps((ROOT / "docs" / "how-to" / "gateway-addresses.md").read_text())
        async with cluster.controlled("--gateway-addresses", token=account.token):
            reader = asyncio.create_task(asyncio.to_thread(run, page, tmp_path, limit_s=500))
            await condition_with(cluster, "ServiceNotFound")
            await service_of(cluster, "web", "web-example")
            await reader
        assert len(page) == 5


async def test_gateway_address_is_assigned_or_conflict_is_reported(tmp_path: Path) -> None:
    async with prepared(tmp_path) as account:
        cluster = account.cluster
        async with cluster.controlled("--gateway-addresses", token=account.token):
            await service_of(cluster, "web", "web")
            assert await cluster.address("web") == "192.168.20.20"
            await gateway(cluster, "192.168.20.22")
            await condition_with(cluster, "AddressesAssigned")
            assert await cluster.address("web") == "192.168.20.22"
            await gateway(cluster, "192.168.20.22", name="late")
            await service_of(cluster, "late", "late")
            taken = await condition_with(cluster, "AddressNotUsable", "late")
            assert taken["status"] == "False"
            assert "Service default/late: " in taken["message"]
            assert "192.168.20.22" in taken["message"]
            assert '(requested by Gateway "default/late")' in await cluster.event("late", "AllocationFailed")


async def test_removed_condition_is_restored_after_a_delay(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with prepared(tmp_path) as account:
        cluster = account.cluster
        async with cluster.controlled("--gateway-addresses", token=account.token):
            await gateway(cluster, "192.168.20.21")
            await condition_with(cluster, "ServiceNotFound")
            theirs = [condition for kind, condition in (await conditions(cluster)).items() if kind != CONDITION]
            patch = {"status": {"conditions": theirs}}
            await cluster.client.patch(GATEWAYS, "web", patch, namespace="default", subresource="status", kind=PatchKind.MERGE)
            await gateway(cluster, "192.168.20.22", name="later")
            await condition_with(cluster, "ServiceNotFound", "later")
            assert CONDITION not in await conditions(cluster)
            assert "no LoadBalancer Service found" in await cluster.event("web", "AddressesNotAssigned")
            monkeypatch.setattr(status, "RESTORE_S", 0.0)
            await service_of(cluster, "web", "inside", type="ClusterIP")
            await condition_with(cluster, "ServiceNotFound")


async def test_missing_gateway_crd_or_rbac_is_logged_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(node_networks, "RECHECK_S", 0.05)
    async with granted(tmp_path) as account:
        cluster = account.cluster
        await cluster.pool()
        async with cluster.controlled("--gateway-addresses", token=account.token):
            await service_of(cluster, "web", "first")
            assert await cluster.address("first") == "192.168.20.20"
            await define(cluster.client, DEFINITION)
            await gateway(cluster, "192.168.20.22")
            await service_of(cluster, "web", "second")
            assert await cluster.address("second") == "192.168.20.21"
            await grant(cluster)
            await condition_with(cluster, "AddressesAssigned")
            assert await cluster.address("first") == "192.168.20.22"
    lines = [line for line in capfd.readouterr().out.splitlines() if "not_allowed_to_watch" in line and "Gateway" in line]
    assert len(lines) == 1
    assert "spec.addresses of Gateways is ignored" in lines[0]


async def test_lbctl_predicts_ip_changes_caused_by_gateways(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    async with prepared(tmp_path) as account:
        cluster = account.cluster
        await cluster.client.create(PODS, a_pod("controller", "n1", arguments=("--gateway-addresses",)), namespace=NAMESPACE)
        async with cluster.controlled("--gateway-addresses", token=account.token):
            created = await gateway(cluster, "192.168.20.21")
            await service_of(cluster, "web", "web-any")
            assert await cluster.address("web-any") == "192.168.20.21"
            file = tmp_path / "gateway.yaml"
            spec = created.document["spec"] | {"addresses": [{"value": "192.168.20.22"}]}
            file.write_text(yaml.safe_dump({"kind": "Gateway", "metadata": {"name": "web"}, "spec": spec}))
            arguments = ["-f", str(file), f"--kubeconfig={cluster.server.kubeconfig}"]
            assert await asyncio.to_thread(main, ["diff", *arguments]) == 1
            assert re.search(
                r"^default/web-any +external IP +192\.168\.20\.21 +192\.168\.20\.22 ", capsys.readouterr().out, re.MULTILINE
            )
            await cluster.client.patch(GATEWAYS, "web", {"spec": spec}, namespace="default")

            async def moved() -> bool:
                return await cluster.address("web-any") == "192.168.20.22"

            await until(moved)
