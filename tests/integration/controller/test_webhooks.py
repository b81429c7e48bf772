"""Webhooks end to end: the API server calls the controller over TLS."""

from __future__ import annotations

import asyncio
import base64
import re
import ssl
from contextlib import AsyncExitStack
from datetime import UTC, datetime, timedelta
from itertools import count
from pathlib import Path

import pytest
import yaml

from config.kinds import GROUP
from controller.webhooks.admission import VALIDATORS as PATHS
from controller.webhooks.admission import WebhookServer
from controller.webhooks.certificates import (
    CONVERTED,
    CRDS,
    VALIDATORS,
    VALIDATORS_NAME,
    CertificateFileWatcher,
    CertificateRotator,
    ServingCertificate,
)
from controller.webhooks.pki import Renewal, renewal, renewed
from lab.waiting import until
from lbctl.gitops.repository import read
from metallb_py.kube.client import PatchKind
from metallb_py.kube.errors import Forbidden, KubeError
from metallb_py.kube.objects import RawObject
from metallb_py.kube.resources import IP_ADDRESS_POOLS, SECRETS
from metallb_py.telemetry.http_listener import MAX_CONNECTIONS
from metallb_py.telemetry.log import get_logger
from metallb_py.telemetry.tls import TlsOptions
from tests.integration.controller.hooked import (
    ADS,
    COMMUNITIES,
    HOST,
    MANIFEST,
    OLD_PEERS,
    PEER,
    PEERS,
    PROFILES,
    ROOT,
    SECRET,
    SERVICE,
    hooked,
    kind,
    running,
)
from tests.support.builders import NAMESPACE
from tests.support.controller.cluster import Cluster
from tests.support.marks import core
from tests.support.patience import PATIENCE_S
from tests.support.ports import free_port

pytestmark = core


async def test_broken_objects_of_every_kind_are_refused_with_the_reason(tmp_path: Path) -> None:
    async with hooked(tmp_path) as hooks, hooks.cluster.controlled(*hooks.flags()):
        await hooks.until_served()
        await hooks.until_converted()
        await hooks.create(IP_ADDRESS_POOLS, "first", addresses=["10.0.0.0/28"])
        said = await hooks.refused(IP_ADDRESS_POOLS, "second", addresses=["10.0.0.8-10.0.0.20"])
        assert 'admission webhook "create.ipaddresspoolvalidationwebhook.metallb.io" denied the request' in said
        assert "overlaps with already defined CIDR" in said
        assert "more specific than the aggregation length for addresses 10.0.0.0/28" in await hooks.refused(
            ADS, aggregationLength=26
        )
        assert "invalid BGPPeer address" in await hooks.refused(PEERS, **{**PEER, "peerAddress": "1.1.1.400"})
        assert "invalid BGPPeer address" in await hooks.refused(OLD_PEERS, **{**PEER, "peerAddress": "1.1.1.400"})
        value = [{"name": "a", "value": "99999:1"}]
        assert "invalid community value: invalid section" in await hooks.refused(COMMUNITIES, communities=value)
        await hooks.create(COMMUNITIES, "one", communities=[{"name": "a", "value": "1:1"}])
        assert "duplicate definition of community" in await hooks.refused(
            COMMUNITIES, "two", communities=[{"name": "a", "value": "2:1"}]
        )
        assert "duplicate selector" in await hooks.refused(kind("L2Advertisement", "l2advertisements"), nodeSelectors=[{}, {}])


async def test_a_profile_in_use_cannot_be_deleted(tmp_path: Path) -> None:
    async with hooked(tmp_path) as hooks, hooks.cluster.controlled(*hooks.flags()):
        await hooks.until_served()
        await hooks.create(PROFILES, "fast")
        await hooks.create(PEERS, "peer", **PEER, bfdProfile="fast")
        with pytest.raises(Forbidden, match="failed to delete BFDProfile fast, used by BGPPeer peer"):
            await hooks.client.delete(PROFILES, "fast", namespace=NAMESPACE)
        await hooks.client.delete(PEERS, "peer", namespace=NAMESPACE)
        await hooks.client.delete(PROFILES, "fast", namespace=NAMESPACE)
        metrics = (await hooks.cluster.ask("/metrics")).decode()
        for operation, verdict in (("CREATE", "allowed"), ("DELETE", "refused"), ("DELETE", "allowed")):
            labels = f'{{kind="BFDProfile",operation="{operation}",verdict="{verdict}"}}'
            assert f"metallb_controller_webhook_requests_total{labels} 1.0" in metrics
        (ends,) = re.findall(r"^metallb_controller_webhook_certificate_expiry_timestamp_seconds (\S+)$", metrics, re.MULTILINE)
        assert 364 < (float(ends) - datetime.now(UTC).timestamp()) / 86400 < 366


async def test_a_community_in_use_can_be_deleted_only_after_its_user_or_the_controller(tmp_path: Path) -> None:
    async with hooked(tmp_path, as_written=True) as hooks:
        await hooks.policy("Ignore")
        async with hooks.cluster.controlled(*hooks.flags()):
            await hooks.until_served()
            for name in ("first", "second"):
                await hooks.create(COMMUNITIES, name, communities=[{"name": name, "value": "1:1"}])
                await hooks.create(ADS, name, communities=[name])
            with pytest.raises(Forbidden, match="failed to delete Community first, used by BGPAdvertisement first"):
                await hooks.client.delete(COMMUNITIES, "first", namespace=NAMESPACE)
            await hooks.client.delete(ADS, "first", namespace=NAMESPACE)
            await hooks.client.delete(COMMUNITIES, "first", namespace=NAMESPACE)
        await hooks.client.delete(COMMUNITIES, "second", namespace=NAMESPACE)


async def test_peers_are_converted_between_their_versions(tmp_path: Path) -> None:
    async with hooked(tmp_path) as hooks, hooks.cluster.controlled(*hooks.flags()):
        await hooks.until_served()
        await hooks.until_converted()
        await hooks.create(OLD_PEERS, "old", **PEER, nodeSelectors=[{"matchLabels": {"a": "b"}}])
        new = (await hooks.client.get(PEERS, "old", NAMESPACE)).document
        assert new["spec"] == {
            **PEER, "peerPort": 179, "holdTime": "0s", "keepaliveTime": "0s", "nodeSelectors": [{"matchLabels": {"a": "b"}}],
            "disableMP": False, "dualStackAddressFamily": False,
        }  # fmt: skip
        other = {**PEER, "peerAddress": "192.0.2.9"}
        await hooks.create(PEERS, "new", **other, holdTime="90s", password="x")
        shown = (await hooks.client.get(OLD_PEERS, "new", NAMESPACE)).document
        assert shown["apiVersion"] == "metallb.io/v1beta1"
        assert shown["spec"] == {**other, "peerPort": 179, "holdTime": "90s", "keepaliveTime": "0s", "password": "x"}
        listing, _ = await hooks.client.list(OLD_PEERS, namespace=NAMESPACE)
        assert {one.metadata.name for one in listing} == {"old", "new"}


async def test_our_examples_are_accepted(tmp_path: Path) -> None:
    async with hooked(tmp_path) as hooks:
        server = ServingCertificate.of(TlsOptions())
        log = get_logger("test")
        keeper = CertificateRotator(hooks.client, server, log, namespace=NAMESPACE, secret=SECRET, service=SERVICE)
        async with running(keeper, WebhookServer(hooks.client, server, log, NAMESPACE, hooks.port)):
            await hooks.until_served()
            await hooks.until_converted()
            for document in read([str(ROOT / "docs" / "examples")])[0]:
                group, _, version = document.value["apiVersion"].rpartition("/")
                if group != GROUP:
                    continue  # Other webhooks validate it.
                plural = {"Community": "communities"}.get(document.value["kind"], f"{document.value['kind'].lower()}s")
                resource = kind(document.value["kind"], plural, version)
                await hooks.client.create(resource, document.value, namespace=NAMESPACE)


@pytest.mark.parametrize("what", [Renewal.SERVER, Renewal.BOTH])
async def test_certificates_rotate_under_load(tmp_path: Path, what: Renewal) -> None:
    now = datetime.now(UTC)
    if what is Renewal.SERVER:
        clock = [now - timedelta(days=299)]
        old = renewed(None, Renewal.BOTH, HOST, clock[0])
    else:
        clock = [now - timedelta(days=90)]
        old = renewed(renewed(None, Renewal.BOTH, HOST, now - timedelta(days=3600)), Renewal.SERVER, HOST, clock[0])
    async with hooked(tmp_path) as hooks:
        await hooks.client.patch(SECRETS, SECRET, {"data": old.as_data()}, namespace=NAMESPACE)
        served, log = ServingCertificate.of(TlsOptions()), get_logger("test")
        keeper = CertificateRotator(
            hooks.client,
            served,
            log,
            namespace=NAMESPACE,
            secret=SECRET,
            service=SERVICE,
            clock=lambda: clock[0],
            until_trusted=hooks.until_trusted,
        )
        server = WebhookServer(hooks.client, served, log, NAMESPACE, hooks.port)
        async with running(keeper, server):
            await hooks.until_served()
            before, loads = await hooks.secret(), served.loads
            rounds, rotated = 0, asyncio.Event()

            async def write() -> None:
                nonlocal rounds
                while not rotated.is_set() or rounds < 20:
                    await hooks.create(COMMUNITIES, f"c-{rounds}")
                    with pytest.raises(Forbidden):
                        await hooks.create(IP_ADDRESS_POOLS, f"p-{rounds}", addresses=["10.0.0.9-10.0.0.1"])
                    rounds += 1

            async with asyncio.TaskGroup() as group:
                group.create_task(write())
                clock[0] = now
                # Spares the wait until the clock is read again.
                await hooks.client.patch(SECRETS, SECRET, {"metadata": {"labels": {"look": "now"}}}, namespace=NAMESPACE)

                async def shown() -> bool:
                    return served.loads > loads

                assert await until(shown)
                rotated.set()
            after = await hooks.secret()
            assert before == old
            assert after is not None
            assert (before.ca == after.ca) == (what is Renewal.SERVER)
            assert bool(hooks.waits_for_trust) == (what is Renewal.BOTH)
            assert before.certificate != after.certificate
            assert renewal(after, HOST, clock[0]) is Renewal.NOTHING
            for resource, name in ((VALIDATORS, VALIDATORS_NAME), (CRDS, CONVERTED)):
                assert base64.b64encode(after.ca).decode() in str((await hooks.client.get(resource, name)).document)


@pytest.mark.parametrize(
    ("error", "stepped"), [(timedelta(hours=14), False), (timedelta(days=30), True), (timedelta(days=-400), True)]
)
async def test_webhooks_work_after_an_installation_with_a_wrong_clock(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: timedelta, *, stepped: bool
) -> None:
    monkeypatch.setattr("controller.webhooks.certificates.CLOCK_EVERY_S", 0.01)
    readings = count()
    async with hooked(tmp_path) as hooks:
        served, log = ServingCertificate.of(TlsOptions()), get_logger("test")

        def clock() -> datetime:
            late = next(readings) > 100  # By then the rotator's own writes no longer wake it.
            return datetime.now(UTC) + (timedelta() if stepped and late else error)

        keeper = CertificateRotator(hooks.client, served, log, namespace=NAMESPACE, secret=SECRET, service=SERVICE, clock=clock)
        async with running(keeper, WebhookServer(hooks.client, served, log, NAMESPACE, hooks.port)):
            await hooks.until_served()


async def test_validation_works_despite_hundreds_of_stalled_connections(tmp_path: Path) -> None:
    async with hooked(tmp_path) as hooks, AsyncExitStack() as crowd:
        served, log = ServingCertificate.of(TlsOptions()), get_logger("test")
        keeper = CertificateRotator(hooks.client, served, log, namespace=NAMESPACE, secret=SECRET, service=SERVICE)
        await crowd.enter_async_context(running(keeper, WebhookServer(hooks.client, served, log, NAMESPACE, hooks.port)))
        await hooks.until_served()
        leaving = []
        for number in range(300):
            reader, writer = await asyncio.open_connection("127.0.0.1", hooks.port)
            crowd.callback(writer.close)  # This keeps the writer; newer Pythons close one that is garbage collected.
            crowd.callback(writer.transport.abort)
            if number % 10 == 0:
                await writer.start_tls(trusting_anybody())
                writer.write(f"POST {next(iter(PATHS))} HTTP/1.1\r\nHost: x\r\nContent-Length: 9999\r\n\r\n{{".encode())
            leaving.append(asyncio.ensure_future(reader.read()))
        await hooks.create(IP_ADDRESS_POOLS, "right", addresses=["192.0.2.0/28"])
        assert "overlaps" in await hooks.refused(IP_ADDRESS_POOLS, "wrong", addresses=["192.0.2.0/28"])
        async with asyncio.timeout(PATIENCE_S):
            await asyncio.wait(leaving[: 300 - MAX_CONNECTIONS])
        for one in leaving:
            one.cancel()


def trusting_anybody() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


@pytest.mark.parametrize("other", [False, True], ids=["deleted", "replaced"])
async def test_deleting_the_secret_fails_no_request(tmp_path: Path, other: object) -> None:
    async with hooked(tmp_path) as hooks:
        served, log = ServingCertificate.of(TlsOptions()), get_logger("test")
        keeper = CertificateRotator(
            hooks.client, served, log, namespace=NAMESPACE, secret=SECRET, service=SERVICE, until_trusted=hooks.until_trusted
        )
        async with running(keeper, WebhookServer(hooks.client, served, log, NAMESPACE, hooks.port)):
            await hooks.until_served()
            loads, ended = served.loads, asyncio.Event()

            async def write(name: str) -> None:
                while not ended.is_set():
                    await hooks.create(COMMUNITIES, name)
                    await hooks.client.delete(COMMUNITIES, name, namespace=NAMESPACE)

            async with asyncio.TaskGroup() as group:
                for writer in range(4):
                    group.create_task(write(f"c-{writer}"))
                if other:
                    pair = renewed(None, Renewal.BOTH, HOST, datetime.now(UTC))
                    await hooks.client.patch(SECRETS, SECRET, {"data": pair.as_data()}, namespace=NAMESPACE)
                else:
                    await hooks.client.delete(SECRETS, SECRET, namespace=NAMESPACE)

                async def shown() -> bool:
                    return served.loads > loads

                assert await until(shown)
                ended.set()
            assert hooks.waits_for_trust


async def test_a_recreated_secret_still_belongs_to_its_helm_release(tmp_path: Path) -> None:
    labels = {"app.kubernetes.io/managed-by": "Helm"}
    annotations = {"meta.helm.sh/release-name": "metallb"}
    with_old_key = annotations | {"kubectl.kubernetes.io/last-applied-configuration": "{}"}
    async with hooked(tmp_path) as hooks:
        metadata = {"labels": labels, "annotations": with_old_key}
        await hooks.client.patch(SECRETS, SECRET, {"metadata": metadata}, namespace=NAMESPACE)
        served = ServingCertificate.of(TlsOptions())
        log = get_logger("test")
        keeper = CertificateRotator(hooks.client, served, log, namespace=NAMESPACE, secret=SECRET, service=SERVICE)
        async with running(keeper, WebhookServer(hooks.client, served, log, NAMESPACE, hooks.port)):
            await hooks.until_served()
            await hooks.client.delete(SECRETS, SECRET, namespace=NAMESPACE)

            async def recreated() -> bool:
                listing = await hooks.client.list_all(SECRETS, namespace=NAMESPACE, field_selector=f"metadata.name={SECRET}")
                return bool(listing.items)

            assert await until(recreated)
            secret = (await hooks.client.get(SECRETS.raw(), SECRET, NAMESPACE)).document
    assert secret["metadata"]["labels"].items() >= labels.items()
    assert secret["metadata"]["annotations"] == annotations


async def test_failure_policy_applies_while_the_controller_is_down(tmp_path: Path) -> None:
    async with hooked(tmp_path) as hooks:
        async with hooks.cluster.controlled(*hooks.flags()):
            await hooks.until_served()
        with pytest.raises(KubeError, match="failed calling webhook") as caught:
            await hooks.create(COMMUNITIES, "closed")
        assert caught.value.status == 500
        await hooks.policy("Ignore")
        await hooks.create(COMMUNITIES, "open", communities=[{"name": "a", "value": "99999:1"}])
        await hooks.create(IP_ADDRESS_POOLS, "open", addresses=["198.51.100.9-198.51.100.1"])
        with pytest.raises(KubeError, match=r"conversion webhook for metallb\.io/v1beta1, Kind=BGPPeer failed"):
            await hooks.create(OLD_PEERS, "old", **PEER)
        await hooks.policy("Fail")
        async with hooks.cluster.controlled(*hooks.flags()):
            await hooks.until_served()
            await hooks.create(COMMUNITIES, "closed")
            # The invalid objects that got in change no verdict.
            await hooks.create(IP_ADDRESS_POOLS, "good", addresses=["203.0.113.0/24"])
            assert "start is after end" in await hooks.refused(IP_ADDRESS_POOLS, addresses=["198.51.100.9-198.51.100.2"])


async def test_default_webhooks_fail_open_without_a_controller(tmp_path: Path) -> None:
    """A pool is applied together with the manifests; a namespace is deleted, the controller in it first."""
    async with hooked(tmp_path, as_written=True) as hooks:
        await hooks.create(IP_ADDRESS_POOLS, "early", addresses=["192.0.2.0/28"])
        profiles = kind("BFDProfile", "bfdprofiles")
        await hooks.create(profiles, "late")
        await hooks.client.delete(profiles, "late", namespace=NAMESPACE)


async def test_restart_and_second_replica_reuse_the_certificate(tmp_path: Path) -> None:
    async with hooked(tmp_path) as hooks:
        async with hooks.cluster.controlled(*hooks.flags()):
            await hooks.until_served()
            first = await hooks.client.get(SECRETS.raw(), SECRET, NAMESPACE)
        async with hooks.cluster.controlled(*hooks.flags()):
            await hooks.until_served()
            served, log = ServingCertificate.of(TlsOptions()), get_logger("test")
            keeper = CertificateRotator(hooks.client, served, log, namespace=NAMESPACE, secret=SECRET, service=SERVICE)
            async with running(keeper, WebhookServer(hooks.client, served, log, NAMESPACE, free_port())):
                async with asyncio.timeout(PATIENCE_S):
                    await served.ready.wait()
        assert (await hooks.client.get(SECRETS.raw(), SECRET, NAMESPACE)).document == first.document


async def test_removed_ca_bundle_is_restored(tmp_path: Path) -> None:
    async with hooked(tmp_path) as hooks, hooks.cluster.controlled(*hooks.flags()):
        await hooks.until_served()
        document = yaml.safe_load(list(MANIFEST.read_text().split("---"))[-1])
        current = await hooks.client.get(VALIDATORS, VALIDATORS_NAME)
        document["metadata"]["resourceVersion"] = current.metadata.resource_version
        await hooks.client.update(VALIDATORS, VALIDATORS_NAME, document)
        await hooks.until_served()


async def test_missing_secret_is_created_without_waiting_for_webhooks(tmp_path: Path) -> None:
    async with hooked(tmp_path, kinds=("Service",)) as hooks, hooks.cluster.controlled(*hooks.flags()):
        await until(hooks.secret, retry=KubeError)
        await hooks.until_converted()


async def test_an_edit_needs_the_controller_but_a_repeated_apply_does_not(tmp_path: Path) -> None:
    typo = {"metadata": {"annotations": {"lb.metallb-py.io/election": "balance"}}}
    valid_edits = [{"spec": {"interfaces": ["eth1"]}}, {"metadata": {"labels": {"site": "a"}}}]
    no_edits = [
        {"spec": {"interfaces": ["eth0"]}},
        {"metadata": {"finalizers": ["example.org/a"]}},
        {"metadata": {"finalizers": []}},
    ]
    advertisements = kind("L2Advertisement", "l2advertisements")
    async with hooked(tmp_path, as_written=True) as hooks:

        async def patch(change: dict) -> RawObject:
            return await hooks.client.patch(advertisements, "lan", change, namespace=NAMESPACE)

        await hooks.until_trusted()
        await hooks.create(advertisements, "lan", interfaces=["eth0"])
        for edit in (typo, *valid_edits):
            with pytest.raises(KubeError, match="failed calling webhook"):
                await patch(edit)
        for change in no_edits:
            await patch(change)

        async with hooks.cluster.controlled(*hooks.flags()):
            for edit in valid_edits:
                await until(lambda edit=edit: patch(edit), "the webhook to admit the edit", retry=KubeError)
            with pytest.raises(Forbidden, match="balance"):
                await patch(typo)
        await patch(valid_edits[1])


async def test_user_provided_certificate_is_served_and_reloaded(tmp_path: Path) -> None:
    folder = tmp_path / "certificates"
    folder.mkdir()
    pair = renewed(None, Renewal.BOTH, HOST, datetime.now(UTC))
    (folder / "tls.crt").write_bytes(pair.certificate)
    (folder / "tls.key").write_bytes(pair.key)
    async with hooked(tmp_path) as hooks:
        document = (await hooks.client.get(VALIDATORS, VALIDATORS_NAME)).document
        for hook in document["webhooks"]:
            hook["clientConfig"]["caBundle"] = base64.b64encode(pair.ca).decode()
        before = await hooks.client.update(VALIDATORS, VALIDATORS_NAME, document)
        webhook = {"clientConfig": {"caBundle": base64.b64encode(pair.ca).decode()}}
        await hooks.client.patch(CRDS, CONVERTED, {"spec": {"conversion": {"webhook": webhook}}})
        async with hooks.cluster.controlled(*hooks.flags("--disable-cert-rotation", f"--cert-dir={folder}")):
            await hooks.until_served()
            await hooks.until_converted()
            assert "pool has no addresses" in await hooks.refused(IP_ADDRESS_POOLS, addresses=[])
        assert await hooks.client.get(VALIDATORS, VALIDATORS_NAME) == before
        assert await hooks.secret() is None


async def test_edits_work_with_only_the_ca_bundles_from_before_an_upgrade(tmp_path: Path) -> None:
    pair = renewed(None, Renewal.BOTH, HOST, datetime.now(UTC))
    (tmp_path / "tls.crt").write_bytes(pair.certificate)
    (tmp_path / "tls.key").write_bytes(pair.key)
    released = ["bgpadvertisement", "bgppeers", "bfdprofile", "community", "ipaddresspool", "l2advertisement"]
    trusting = {"caBundle": base64.b64encode(pair.ca).decode()}
    webhooks = [{"name": f"{name}validationwebhook.metallb.io", "clientConfig": trusting} for name in released]
    async with hooked(tmp_path, as_written=True) as hooks:

        async def edit(addresses: str) -> RawObject:
            return await hooks.client.patch(IP_ADDRESS_POOLS, "x", {"spec": {"addresses": [addresses]}}, namespace=NAMESPACE)

        await hooks.client.patch(VALIDATORS, VALIDATORS_NAME, {"webhooks": webhooks}, kind=PatchKind.STRATEGIC)
        await hooks.until_trusted()
        await hooks.create(IP_ADDRESS_POOLS, addresses=["10.0.0.0/28"])
        async with hooks.cluster.controlled(*hooks.flags("--disable-cert-rotation", f"--cert-dir={tmp_path}")):
            await until(lambda: edit("10.0.0.0/27"), "the webhook to admit the edit", retry=KubeError)
            with pytest.raises(Forbidden, match="start is after end"):
                await edit("10.0.0.9-10.0.0.1")


def test_invalid_files_keep_the_current_certificate(tmp_path: Path) -> None:
    served = ServingCertificate.of(TlsOptions())
    keeper = CertificateFileWatcher(tmp_path, served, get_logger("test"))
    keeper.reload()
    assert not served.ready.is_set()
    pair = renewed(None, Renewal.BOTH, HOST, datetime.now(UTC))
    (tmp_path / "tls.crt").write_bytes(pair.certificate)
    (tmp_path / "tls.key").write_bytes(pair.key)
    keeper.reload()
    assert served.ready.is_set()
    (tmp_path / "tls.crt").write_bytes(b"half a file")
    keeper.reload()
    assert served.loads == 1
    with pytest.raises(ssl.SSLError):
        served.load(b"x", b"y")


@pytest.mark.parametrize(
    ("method", "path", "body", "status"),
    [
        ("GET", "/convert", b"", 405),
        ("POST", "/other", b"{}", 404),
        ("POST", "/convert", b"{", 400),
        ("POST", "/convert", b"[]", 400),
        ("POST", "/validate-metallb-io-v1beta1-community", b'{"kind":"AdmissionReview"}', 400),
    ],
)
async def test_malformed_review_gets_an_http_error(cluster: Cluster, method: str, path: str, body: bytes, status: int) -> None:
    served = ServingCertificate.of(TlsOptions())
    pair = renewed(None, Renewal.BOTH, "localhost", datetime.now(UTC))
    served.load(pair.certificate, pair.key)
    server = WebhookServer(cluster.client, served, get_logger("test"), NAMESPACE, free_port())
    async with asyncio.TaskGroup() as group:
        task = group.create_task(server.run())
        await server.listening.wait()
        context = ssl.create_default_context(cadata=pair.ca.decode())
        reader, writer = await asyncio.open_connection("localhost", server.port, ssl=context)
        writer.write(
            f"{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body
        )
        answer = await reader.read()
        assert answer.startswith(f"HTTP/1.1 {status} ".encode())
        writer.close()
        task.cancel()


def test_the_manifest_registers_exactly_the_paths_that_are_served() -> None:

    *_, configuration = yaml.safe_load_all(MANIFEST.read_text())
    paths = {hook["clientConfig"]["service"]["path"] for hook in configuration["webhooks"]}
    assert paths == PATHS.keys()
    assert configuration["metadata"]["name"] == VALIDATORS_NAME
