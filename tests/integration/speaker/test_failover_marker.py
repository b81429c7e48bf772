"""Fast failover's write to the API server: its preconditions, and what happens without the permission."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from msgspec.structs import replace

from metallb_py.kube import resources
from metallb_py.kube.auth import Credentials
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import Forbidden, KubeError
from metallb_py.kube.objects import SERVICE_NAME_LABEL, Pod
from metallb_py.kube.store import full_fingerprint
from speaker.decide.failover_scope import Scope
from speaker.decide.world import World
from speaker.fast_failover import routed
from speaker.fast_failover.marker import CONCURRENCY, Marker, Outcome, check_permission
from speaker.fast_failover.quorum import Mark
from speaker.inputs import cache_transform
from speaker.inputs.stores import Stores
from speaker.lost_pods import PodSelection
from tests.support.api_servers import Server, access_to, running_server
from tests.support.marks import core
from tests.support.patience import PATIENCE_S

pytestmark = core


@dataclass
class Shop:
    """A LoadBalancer Service with the Pods `a` and `b` on the dead node n1, and `c` on n2."""

    server: Server
    admin: KubeClient
    stores: Stores
    incident: Mark

    def marker(self, client: KubeClient | None = None, *, dead: bool = True) -> Marker:
        selection = PodSelection("n1", (), self.stores.services.snapshot(), World("n2"), "")
        return Marker(client or self.admin, selection, self.incident, lambda: dead)

    async def mark(self, client: KubeClient | None = None, *, dead: bool = True, scope: Scope = Scope.LOAD_BALANCER) -> Outcome:
        return await self.marker(client, dead=dead).run(self.stores.slices.snapshot().values(), scope)

    async def expose(self, service: str, kind: str, pods: dict[str, str], protocol: str = "TCP") -> None:
        endpoints = []
        for number, (name, node) in enumerate(pods.items(), start=1):
            reference = {"kind": "Pod", "name": name, "uid": (await self.start(name, node)).uid}
            endpoints.append({"addresses": [f"192.0.2.{number}"], "nodeName": node, "targetRef": reference})
        metadata = {"name": service, "namespace": "default", "labels": {SERVICE_NAME_LABEL: service}}
        body = {"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4", "endpoints": endpoints}
        created = await self.admin.create(cache_transform.ENDPOINT_SLICES, body | {"metadata": metadata}, namespace="default")
        self.stores.slices.put(created, full_fingerprint)
        self.stores.services.put(
            cache_transform.SERVICES.from_mapping(
                {"metadata": metadata, "spec": {"type": kind, "ports": [{"port": 51820, "protocol": protocol}]}}
            ),
            full_fingerprint,
        )

    async def start(self, name: str, node: str) -> Pod:
        spec = {"nodeName": node, "containers": [{"name": "web", "image": "web"}]}
        body = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}
        await self.admin.create(resources.PODS, body, namespace="default")
        return await self.set_ready(name)

    async def set_ready(self, name: str) -> Pod:
        status = {"conditions": [{"type": kind, "status": "True"} for kind in ("Initialized", "Ready", "ContainersReady")]}
        return await self.admin.patch(resources.PODS, name, {"status": status}, namespace="default", subresource="status")

    async def false_conditions(self) -> list[str]:
        pods, _ = await self.admin.list(resources.PODS, namespace="default")
        return [f"{pod.metadata.name} {one.type}" for pod in pods for one in pod.status.conditions if one.status != "True"]


@pytest.fixture
async def shop(tmp_path: Path) -> AsyncIterator[Shop]:
    async with running_server(tmp_path) as server:
        admin = await KubeClient.connect(Credentials(lambda: access_to(server)))
        made = Shop(server, admin, Stores(), Mark("n1", votes=2, speakers=3, attempt=30, written=set()))
        await made.expose("web", "LoadBalancer", {"a": "n1", "b": "n1", "c": "n2"})
        yield made
        await admin.close()


async def test_each_pod_is_written_once_even_if_its_kubelet_restores_it(shop: Shop) -> None:
    assert sorted((await shop.mark()).marked) == ["default/a", "default/b"]
    assert await shop.false_conditions() == ["a Ready", "b Ready"]
    await shop.set_ready("a")
    assert await shop.mark() == Outcome()


async def test_wide_scope_marks_load_balancer_pods_before_ingress_backends(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(routed, "TIMEOUT_S", PATIENCE_S)
    names = [f"app-{number}" for number in range(CONCURRENCY + 1)]
    for name in names:
        await shop.expose(name, "ClusterIP", {name: "n1", f"{name}-twin": "n2"})
    spec = {"defaultBackend": {"service": {"name": names[-1], "port": {"number": 80}}}}
    body = {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "shop"}, "spec": spec}
    await shop.admin.create(resources.INGRESSES, body, namespace="default")
    marked = [key.removeprefix("default/") for key in (await shop.mark(scope=Scope.ALL)).marked]
    assert (sorted(marked[:2]), marked[2], sorted(marked[3:])) == (["a", "b"], names[-1], names[:-1])


async def test_a_deleted_pod_and_a_new_one_with_the_same_name_are_left_alone(shop: Shop) -> None:
    for name in "ab":
        await shop.admin.delete(resources.PODS, name, namespace="default", grace_s=0)
    await shop.start("a", "n1")
    assert await shop.mark() == Outcome()


async def test_a_pod_that_changed_since_it_was_read_is_not_written(shop: Shop) -> None:
    read = await shop.admin.get(resources.PODS, "a", "default")
    await shop.admin.patch(resources.PODS, "a", {"metadata": {"labels": {"new": "label"}}}, namespace="default")
    with pytest.raises(KubeError):
        await shop.marker()._write(read, 1)  # The race cannot be timed from outside.
    assert not await shop.false_conditions()


async def test_a_pod_that_another_speaker_marks_at_the_same_time_is_no_failure(shop: Shop) -> None:
    slices = shop.stores.slices.snapshot().values()
    outcomes = await asyncio.gather(*(shop.marker().run(slices, Scope.LOAD_BALANCER) for _ in range(3)))
    assert sorted(pod for one in outcomes for pod in one.marked) == ["default/a", "default/b"]
    assert not any(one.errors for one in outcomes)


async def test_udp_pods_and_the_last_of_a_workload_are_deferred_during_a_possible_pause(shop: Shop) -> None:
    await shop.expose("vpn", "LoadBalancer", {"vpn-a": "n1", "vpn-b": "n2"}, protocol="UDP")
    await shop.expose("api", "LoadBalancer", {"api-v1-a": "n1", "api-v2-a": "n1", "api-v2-b": "n2"})
    shop.incident = replace(shop.incident, may_be_paused=True)
    assert await shop.mark() == Outcome(marked=["default/api-v2-a"], deferred=True)
    assert await shop.false_conditions() == ["api-v2-a Ready"]
    shop.incident = replace(shop.incident, may_be_paused=False)
    outcome = await shop.mark()
    assert sorted(outcome.marked) == ["default/a", "default/api-v1-a", "default/b", "default/vpn-a"]
    assert not outcome.deferred


async def test_nothing_is_written_once_the_majority_is_gone(shop: Shop) -> None:
    assert len((await shop.mark(dead=False)).errors) == 2
    assert not await shop.false_conditions()


async def test_a_missing_permission_is_detected_and_reported(shop: Shop) -> None:
    account = {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "speaker"}}
    await shop.admin.post("/api/v1/namespaces/default/serviceaccounts", account)
    token = await shop.admin.token("default", "speaker", valid_s=600)
    speaker = await KubeClient.connect(Credentials(lambda: access_to(shop.server, token)))
    try:
        await check_permission(shop.admin, "default")
        with pytest.raises(Forbidden, match="pods/status"):
            await check_permission(speaker, "default")
        assert "forbidden" in (await shop.mark(speaker)).errors[0]
    finally:
        await speaker.close()
