"""Node IPs are not assigned, and allocation works without permission to watch Nodes."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from config import crd
from config.kinds import KINDS
from config.kinds.configuration_state import LABEL_NODE_NAME
from config.networks import GATEWAYS, NETWORKS
from controller import node_networks, speaker_wait
from lab.apiserver.server import serving
from lab.cluster.relay import Listen
from lab.waiting import until
from metallb_py.kube.configuration_state import STATES
from metallb_py.kube.errors import NotFound
from metallb_py.kube.resources import L2_ADVERTISEMENTS, NAMESPACES, NODES, PODS
from tests.integration.permissions import set_rules, tokens
from tests.support.api_servers import CLUSTER_ROLES, ROLES, client_of, define
from tests.support.builders import NAMESPACE
from tests.support.controller.cluster import Cluster
from tests.support.ports import free_port

ROLE = "metallb-system:controller"


async def node(cluster: Cluster, name: str, address: str) -> None:
    await cluster.add(NODES, name)
    await cluster.set_status(NODES, name, addresses=[{"type": "InternalIP", "address": address}])


async def starting_speaker(cluster: Cluster) -> None:
    spec = {"serviceAccountName": "speaker", "containers": [{"name": "speaker", "image": "metallb-py"}]}
    await cluster.client.create(PODS, {"metadata": {"name": "speaker"}, "spec": spec}, namespace=NAMESPACE)


async def grant_on_nodes(cluster: Cluster, *verbs: str) -> None:
    """Set the controller's permissions on Nodes."""
    role = await cluster.client.get(CLUSTER_ROLES, ROLE)
    rules: list[dict[str, Any]] = [one for one in role.document["rules"] if one["resources"] != ["nodes"]]
    if verbs:
        rules.append({"apiGroups": [""], "resources": ["nodes"], "verbs": list(verbs)})
    await set_rules(cluster, CLUSTER_ROLES, ROLE, rules)


async def test_no_service_gets_the_address_of_a_node(cluster: Cluster) -> None:
    for number in (1, 2, 3):
        await node(cluster, f"n{number}", f"192.168.20.{10 + number}")
    await cluster.pool("main", "192.168.20.10-192.168.20.55")
    async with cluster.controlled():
        await cluster.service("a")
        assert await cluster.address("a") == "192.168.20.10"
        await cluster.service("b")
        assert await cluster.address("b") == "192.168.20.14"
        assert "192.168.20.11 cannot be assigned" in await cluster.event("main", "ConfigurationQuestionable", NAMESPACE)
        await node(cluster, "n4", "192.168.20.14")
        assert "192.168.20.14 may not be reachable" in await cluster.event("b", "AddressOfNode")
        await node(cluster, "n5", "192.168.20.15")
        await cluster.service("c")
        assert await cluster.address("c") == "192.168.20.16"
        assert await cluster.address("b") == "192.168.20.14"
        await cluster.quiet()
        said = [note for _, why, note in await cluster.events("main", NAMESPACE) if why == "ConfigurationQuestionable"]
        assert len(said) == 1, "nodes that come change nothing that has to be said"


async def test_reported_node_subnets_determine_usable_ips(cluster: Cluster) -> None:
    annotations = {NETWORKS: '{"eth0":["192.168.20.0/24"]}'}
    await cluster.add(STATES, "speaker-n1", {"labels": {LABEL_NODE_NAME: "n1"}, "annotations": annotations})
    for name, *ranges in (("main", "192.168.20.255/32"), ("far", "198.51.100.0/24")):
        await cluster.pool(name, *ranges, autoAssign=name == "main")
    await cluster.add(L2_ADVERTISEMENTS, "all", spec={})
    async with cluster.controlled():
        await cluster.service("a")
        assert "it is the broadcast address of the nodes' subnet" in await cluster.event("a", "AllocationFailed")
        await cluster.service("b", annotations={"metallb.io/address-pool": "far"})
        assert await cluster.address("b") == "198.51.100.0"

        async def warned() -> bool:
            return "it is outside the nodes' subnets" in ((await cluster.get("b")).status.conditions or ())[0].message

        await until(warned)
        assert "198.51.100.0/24 is announced" in await cluster.event("far", "ConfigurationQuestionable", NAMESPACE)


@pytest.mark.parametrize("verbs", [(), ("list",), ("watch",)])
async def test_missing_rbac_is_tolerated_and_retried(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, verbs: tuple[str, ...]
) -> None:
    monkeypatch.setattr(node_networks, "RECHECK_S", 0.05)
    token = (await tokens(cluster))["controller"]
    await grant_on_nodes(cluster, *verbs)
    await node(cluster, "n1", "192.168.20.21")
    await cluster.pool()
    async with cluster.controlled(token=token):
        await cluster.service("a")
        assert await cluster.address("a") == "192.168.20.20"
        await grant_on_nodes(cluster, "list", "watch")

        async def known() -> bool:
            return bool((await cluster.status())["problems"])

        await until(known)
        await cluster.service("b")
        assert await cluster.address("b") == "192.168.20.22"


@pytest.mark.parametrize(("reports", "assigned"), [(True, "192.168.20.21"), (False, "192.168.20.20")])
async def test_the_first_ip_waits_for_a_starting_speakers_gateway_but_not_for_ever(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str], assigned: str, *, reports: bool
) -> None:
    monkeypatch.setattr(speaker_wait, "WAIT_S", 600.0 if reports else 0.5)
    token = (await tokens(cluster))["controller"]
    await starting_speaker(cluster)
    await cluster.pool()
    await cluster.service()
    async with cluster.controlled(token=token):
        if reports:
            await until(lambda: "waiting_for_first_speaker" in capfd.readouterr().out)
            annotations = {NETWORKS: "{}", GATEWAYS: "192.168.20.20"}
            await cluster.add(STATES, "speaker-n1", {"labels": {LABEL_NODE_NAME: "n1"}, "annotations": annotations})
        assert await cluster.address() == assigned


@pytest.mark.parametrize("kept_verbs", [["list"], ["create"]])
async def test_the_first_ip_waits_for_no_report_that_the_controller_may_not_watch(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, kept_verbs: list[str]
) -> None:
    monkeypatch.setattr(speaker_wait, "WAIT_S", 600.0)
    token = (await tokens(cluster))["controller"]
    rules = (await cluster.client.get(ROLES, "controller", NAMESPACE)).document["rules"]
    (rule,) = [one for one in rules if one["resources"] == [STATES.plural]]
    rule["verbs"] = kept_verbs
    await set_rules(cluster, ROLES, "controller", rules)
    await starting_speaker(cluster)
    await cluster.pool()
    await cluster.service()
    async with cluster.controlled(token=token):
        assert await cluster.address() == "192.168.20.20"


async def test_the_first_ip_needs_only_the_crds_of_pools_and_l2_advertisements(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(speaker_wait, "WAIT_S", 600.0)
    async with serving([Listen("127.0.0.1", free_port())], tmp_path / "api") as server, client_of(server) as client:
        cluster = Cluster(server, client, tmp_path)
        await define(client, crd.definition(KINDS["IPAddressPool"]), crd.definition(KINDS["L2Advertisement"]))
        await client.create(NAMESPACES, {"metadata": {"name": NAMESPACE}})
        await until(lambda: client.get(NAMESPACES, "default"), retry=NotFound)
        await tokens(cluster)
        await starting_speaker(cluster)
        await cluster.pool()
        await cluster.service()
        async with cluster.controlled("--gateway-addresses"):
            assert await cluster.address() == "192.168.20.20"
