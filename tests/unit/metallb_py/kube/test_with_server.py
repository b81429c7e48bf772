"""Client, reflector, recorder and reviewer against a real API server: the ordinary life, and a server that goes away."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from http import HTTPStatus
from pathlib import Path

import msgspec
import pytest
import yaml

from lab.waiting import until
from metallb_py.kube.access_review import AccessReviewer
from metallb_py.kube.auth import Credentials
from metallb_py.kube.client import KubeClient, PatchKind
from metallb_py.kube.errors import AlreadyExists, Conflict, Invalid, NotFound, Unauthorized
from metallb_py.kube.events import EventRecorder
from metallb_py.kube.informer import Reflector
from metallb_py.kube.objects import ObjectKey, ObjectReference, RawObject, View
from metallb_py.kube.resources import EVENTS, NAMESPACES, SECRETS, SERVICES, Resource
from metallb_py.kube.retry import Backoff
from metallb_py.kube.store import Store, full_fingerprint, generation_fingerprint
from tests.support.api_servers import (
    CLUSTER_ROLE_BINDINGS,
    CLUSTER_ROLES,
    SERVICE_ACCOUNTS,
    client_of,
    define,
    rbac_in_force,
    running_server,
)
from tests.support.patience import PATIENCE_S

CRDS = Path(__file__).parents[3] / "recorded" / "apiserver" / "crds"


class Quiet:
    def info(self, event: str, /, **facts: object) -> None:
        pass

    warning = error = info


@asynccontextmanager
async def mirrored[T: View](
    client: KubeClient,
    resource: Resource[T],
    fingerprint: Callable[[T], object] = full_fingerprint,
    backoff: Backoff | None = None,
) -> AsyncIterator[tuple[Store[T], asyncio.Event, Reflector[T]]]:
    store: Store[T] = Store()
    dirty = asyncio.Event()
    reflector = Reflector(client, resource, store, dirty=dirty, fingerprint=fingerprint, log=Quiet(), backoff=backoff)
    async with asyncio.TaskGroup() as group:
        task = group.create_task(reflector.run(), name="reflector")
        try:
            yield store, dirty, reflector
        finally:
            task.cancel()


def a_service(name: str) -> dict[str, object]:
    spec = {"type": "LoadBalancer", "ports": [{"name": "http", "port": 80}], "selector": {"app": name}}
    return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec}


async def test_object_lifecycle(tmp_path: Path) -> None:
    async with running_server(tmp_path) as server, client_of(server) as client:
        made = await client.create(SERVICES, a_service("web"), namespace="default")
        assert (made.key, made.spec.type) == ("default/web", "LoadBalancer")
        with pytest.raises(AlreadyExists):
            await client.create(SERVICES, a_service("web"), namespace="default")
        status = {"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}}
        patched = await client.patch(SERVICES, "web", status, namespace="default", subresource="status")
        assert patched.status.load_balancer.ingress is not None
        assert [(each.ip, each.ip_mode) for each in patched.status.load_balancer.ingress] == [("192.0.2.1", "VIP")]
        raw = await client.get(SERVICES.raw(), "web", "default")
        assert raw.document["spec"]["sessionAffinity"] == "None"
        stale = raw.document | {"metadata": raw.document["metadata"] | {"resourceVersion": made.metadata.resource_version}}
        with pytest.raises(Conflict):
            await client.update(SERVICES, "web", stale, namespace="default")
        again = await client.update(SERVICES, "web", raw.document, namespace="default", subresource="status")
        assert again.metadata.resource_version == patched.metadata.resource_version
        listed, version = await client.list(SERVICES, namespace="default", field_selector="metadata.name=web")
        assert [each.key for each in listed] == ["default/web"]
        assert int(version) >= int(again.metadata.resource_version)
        await client.delete(SERVICES, "web", namespace="default", uid=made.metadata.uid)
        with pytest.raises(NotFound):
            await client.get(SERVICES, "web", "default")


async def test_server_side_apply_and_json_patch_reach_the_server(tmp_path: Path) -> None:
    async with running_server(tmp_path) as server, client_of(server) as client:
        applied = await client.patch(
            SERVICES, "web", a_service("web"), namespace="default", kind=PatchKind.APPLY, field_manager="us", force=True
        )
        assert applied.spec.selector == {"app": "web"}
        labelled = await client.patch(
            SERVICES,
            "web",
            [{"op": "add", "path": "/metadata/labels", "value": {"tier": "front"}}],
            namespace="default",
            kind=PatchKind.JSON,
        )
        assert labelled.metadata.labels == {"tier": "front"}
        with pytest.raises(Invalid):
            await client.patch(SERVICES, "web", {"spec": {"ports": []}}, namespace="default")


async def test_a_store_follows_the_server(tmp_path: Path) -> None:
    async with running_server(tmp_path) as server, client_of(server) as client, mirrored(client, SERVICES) as mirror:
        store, dirty, _ = mirror
        await until(lambda: store.synced)
        await client.create(SERVICES, a_service("web"), namespace="default")
        await until(lambda: store.get(ObjectKey("default/web")) is not None)
        store.take_changed()
        dirty.clear()
        await client.patch(SERVICES, "web", {"metadata": {"labels": {"a": "b"}}}, namespace="default")
        await asyncio.wait_for(dirty.wait(), PATIENCE_S)
        assert store.take_changed() == {"default/web"}
        await client.delete(SERVICES, "web", namespace="default")
        await until(lambda: store.get(ObjectKey("default/web")) is None)


async def test_watch_resumes_without_gaps_after_an_outage(tmp_path: Path) -> None:
    async with running_server(tmp_path) as server, client_of(server) as client:
        await client.create(SERVICES, a_service("before"), namespace="default")
        await server.disconnect()
        async with mirrored(client, SERVICES) as (store, _, reflector):
            await until(lambda: reflector.stats.failures >= 1)
            await server.connect()
            await until(lambda: store.get(ObjectKey("default/before")) is not None)
            await until(lambda: reflector.stats.watches >= 1)
            failures = reflector.stats.failures
            await server.disconnect()
            await until(lambda: reflector.stats.failures > failures)
            await server.connect()
            await client.create(SERVICES, a_service("after"), namespace="default")
            await until(lambda: store.get(ObjectKey("default/after")) is not None)
            assert set(store.snapshot()) == {"default/before", "default/after", "default/kubernetes"}


async def test_any_response_ends_a_long_backoff(tmp_path: Path) -> None:
    hours = Backoff(base_s=3600.0, unreachable_cap_s=3600.0)
    async with running_server(tmp_path) as server, client_of(server) as client:
        await server.disconnect()
        async with mirrored(client, SERVICES, backoff=hours) as (store, _, reflector):
            await until(lambda: reflector.stats.failures == 1)
            await server.connect()
            await client.create(SERVICES, a_service("web"), namespace="default")
            await until(lambda: store.get(ObjectKey("default/web")) is not None)


async def test_a_store_of_custom_resources_counts_only_new_generations(tmp_path: Path) -> None:
    definition = yaml.safe_load((CRDS / "ipaddresspools.yaml").read_text().replace("metallb.io", "example.org"))
    pools = Resource("example.org", "v1beta1", "ipaddresspools", "IPAddressPool", RawObject)
    async with running_server(tmp_path) as server, client_of(server) as client:
        mirror = mirrored(client, pools, generation_fingerprint)
        async with mirror as (store, dirty, reflector):
            await until(lambda: reflector.stats.failures >= 1)  # The kind does not exist yet.
            await define(client, definition)
            await until(lambda: store.synced)
            pool = {
                "apiVersion": pools.api_version,
                "kind": "IPAddressPool",
                "metadata": {"name": "default"},
                "spec": {"addresses": ["192.168.20.20-192.168.20.255"]},
            }
            await client.create(pools, pool, namespace="default")
            await until(lambda: len(store) == 1)
            held = store.get(ObjectKey("default/default"))
            assert held is not None
            assert held.document["spec"]["autoAssign"] is True, "the default of the schema"
            events = reflector.stats.events
            dirty.clear()
            await client.patch(pools, "default", {"metadata": {"annotations": {"a": "b"}}}, namespace="default")
            await until(lambda: reflector.stats.events > events)
            assert not dirty.is_set()
            await client.patch(pools, "default", {"spec": {"autoAssign": False}}, namespace="default")
            await asyncio.wait_for(dirty.wait(), PATIENCE_S)


async def test_events_are_found_by_their_reason(tmp_path: Path) -> None:
    async with running_server(tmp_path) as server, client_of(server) as client:
        recorder = EventRecorder(client, "metallb-speaker", "speaker-n1")
        about = ObjectReference(kind="Service", api_version="v1", namespace="default", name="web", uid="u")
        async with asyncio.TaskGroup() as group:
            task = group.create_task(recorder.run(), name="events")

            async def counted(number: int) -> bool:
                found, _ = await client.list(EVENTS, namespace="default", field_selector="reason=nodeAssigned")
                return [one.document["count"] for one in found] == [number]

            for number in (1, 2, 3):
                recorder.emit(about, "Normal", "nodeAssigned", 'announcing from node "n1" with protocol "layer2"')
                await until(partial(counted, number))
            task.cancel()
        (event,), _ = await client.list(EVENTS, namespace="default", field_selector="reason=nodeAssigned")
        assert event.document["source"] == {"component": "metallb-speaker"}
        assert event.document["reportingInstance"] == "speaker-n1"


async def test_authorized_service_account_can_read_metrics(tmp_path: Path) -> None:
    async with running_server(tmp_path) as server, client_of(server) as client:
        await client.create(SERVICE_ACCOUNTS, {"metadata": {"name": "prom"}}, namespace="default")
        answer = await client.post(
            "/api/v1/namespaces/default/serviceaccounts/prom/token",
            {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}},
        )
        token = msgspec.json.decode(answer)["status"]["token"]
        role = {"metadata": {"name": "metrics"}, "rules": [{"nonResourceURLs": ["/metrics"], "verbs": ["get"]}]}
        await client.create(CLUSTER_ROLES, role)
        binding = {
            "metadata": {"name": "metrics"},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "metrics"},
            "subjects": [{"kind": "ServiceAccount", "name": "prom", "namespace": "default"}],
        }
        await client.create(CLUSTER_ROLE_BINDINGS, binding)
        await rbac_in_force(client)
        reviewer = AccessReviewer(client, clock=time.monotonic)
        assert await reviewer.authorize(token, "/metrics") is HTTPStatus.OK
        assert await reviewer.authorize(token, "/status") is HTTPStatus.FORBIDDEN
        assert await reviewer.authorize("rubbish", "/metrics") is HTTPStatus.UNAUTHORIZED


async def test_a_pod_reads_its_service_account_and_an_unknown_token_is_unauthorized(tmp_path: Path) -> None:
    async with running_server(tmp_path / "server") as server, client_of(server) as admin:
        await admin.create(SECRETS, {"metadata": {"name": "s"}, "data": {"k": "dg=="}}, namespace="default")
        account = tmp_path / "account"
        account.mkdir()
        (account / "ca.crt").write_bytes(Path(server.ca_file).read_bytes())  # noqa: ASYNC240 - a test may block
        (account / "token").write_text(f"{server.token}\n")
        host, _, port = server.url.removeprefix("https://").rpartition(":")
        environment = {"KUBERNETES_SERVICE_HOST": host, "KUBERNETES_SERVICE_PORT": port}
        credentials = Credentials.from_environment(environment=environment, service_account=account)
        pod = await KubeClient.connect(credentials)
        try:
            secret = await pod.get(SECRETS, "s", "default")
            assert secret.data == {"k": "dg=="}
            assert "dg==" not in repr(secret)
            (account / "token").write_text("wrong")
            await credentials.reload(credentials.access)
            with pytest.raises(Unauthorized):
                await pod.list(NAMESPACES)
            (account / "token").write_text(server.token)
            assert await pod.list(NAMESPACES)
        finally:
            await pod.close()


async def test_many_objects_are_listed_in_pages(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("metallb_py.kube.client.PAGE_SIZE", 20)
    async with running_server(tmp_path) as server, client_of(server) as client:
        body = {"apiVersion": "v1", "kind": "Namespace"}
        for number in range(21):
            await client.create(NAMESPACES, body | {"metadata": {"name": f"n{number}"}})
        before = client.requests
        namespaces, _ = await client.list(NAMESPACES)
        assert len({each.key for each in namespaces}) == len(namespaces) >= 21
        assert client.requests - before == 2
