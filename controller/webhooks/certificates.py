"""Manages the webhook serving certificate: stores it in a Secret, serves it, and injects its CA into caBundles.

With rotation, the Secret holds the CA and the serving certificate. The first replica to find them near expiry renews them,
and the others follow. A new CA is injected before its certificate is served, and the old CA stays trusted, so that no request
fails during a rotation. Without rotation, the certificate comes from an externally managed directory, and nothing in the
cluster is changed.
"""

from __future__ import annotations

import asyncio
import base64
import binascii
import ssl
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

import msgspec

from controller.metrics import WebhookCounters
from controller.webhooks.pki import (
    CERTIFICATE_FILE,
    KEY_FILE,
    CertificateBundle,
    Renewal,
    ca_certificate,
    combined_ca_bundle,
    expiry,
    from_data,
    renewal,
    renewed,
)
from metallb_py.kube import objects
from metallb_py.kube.client import KubeClient, PatchKind
from metallb_py.kube.errors import AlreadyExists, Conflict, KubeError, NotFound
from metallb_py.kube.informer import Reflector
from metallb_py.kube.objects import ObjectKey
from metallb_py.kube.resources import SECRETS, Resource
from metallb_py.kube.store import Store, full_fingerprint
from metallb_py.kube.worker import Worker
from metallb_py.kube.workqueue import QueueLimits
from metallb_py.telemetry.log import get_logger
from metallb_py.telemetry.log_protocol import Logger
from metallb_py.telemetry.tls import TlsOptions, load_from_memory, server_context

VALIDATORS: Final = Resource(
    "admissionregistration.k8s.io",
    "v1",
    "validatingwebhookconfigurations",
    "ValidatingWebhookConfiguration",
    objects.RawObject,
    namespaced=False,
)
CRDS: Final = Resource(
    "apiextensions.k8s.io", "v1", "customresourcedefinitions", "CustomResourceDefinition", objects.RawObject, namespaced=False
)
VALIDATORS_NAME: Final = "metallb-webhook-configuration"
CONVERTED: Final = "bgppeers.metallb.io"
FIELD_MANAGER: Final = "MetalLB"

CHECK_EVERY_S: Final = 3600.0
CLOCK_EVERY_S: Final = 5.0
"""How often to read the wall clock, which NTP may step in either direction."""
FILES_EVERY_S: Final = 5.0
TRUST_S: Final = 2.0
"""How long to wait between injecting a new CA and serving a certificate that it signed."""
PACE: Final = QueueLimits(first_retry_s=0.2)


def host_name(service: str, namespace: str) -> str:
    """Return the name under which the API server connects to the webhooks."""
    return f"{service}.{namespace}.svc"


class ServingCertificate(msgspec.Struct):
    """The webhook server's TLS context. The certificate is replaced in place; `ready` is set once there is one."""

    context: ssl.SSLContext
    ready: asyncio.Event = msgspec.field(default_factory=asyncio.Event)
    loads: int = 0
    counters: WebhookCounters = msgspec.field(default_factory=WebhookCounters)
    _certificate: bytes = b""

    @classmethod
    def of(cls, options: TlsOptions, counters: WebhookCounters | None = None) -> ServingCertificate:
        """A context with these options, without a certificate."""
        return cls(server_context(options), counters=counters or WebhookCounters())

    def load(self, certificate: bytes, key: bytes) -> None:
        """Serve this certificate on all new connections.

        Raises:
            ssl.SSLError: certificate and key do not match, or are not PEM; the previous certificate stays.
        """
        if certificate == self._certificate:
            return
        trial_context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)  # A bad pair would corrupt the real context.
        load_from_memory(trial_context, certificate, key)
        load_from_memory(self.context, certificate, key)
        self._certificate = certificate
        self.counters.certificate_expiry = expiry(certificate)
        self.loads += 1
        self.ready.set()


class CertificateFileWatcher:
    """Serves the certificate in a directory, and reloads it when it changes (--disable-cert-rotation)."""

    def __init__(self, folder: Path, served: ServingCertificate, log: Logger) -> None:
        self._folder = folder
        self._served = served
        self._log = log
        self._last_error = ""

    async def run(self) -> None:
        """Check the directory until cancelled."""
        while True:
            self.reload()
            await asyncio.sleep(FILES_EVERY_S)

    def reload(self) -> None:
        """Load the files if they changed; log once if they cannot be used."""
        try:
            certificate = (self._folder / CERTIFICATE_FILE).read_bytes()
            key = (self._folder / KEY_FILE).read_bytes()
            self._served.load(certificate, key)
        except (OSError, ssl.SSLError) as error:
            message = f"--cert-dir={self._folder}: {error}"
            if message != self._last_error:
                self._log.warning("webhook_certificate_not_usable", error=message)
            self._last_error = message
        else:
            self._last_error = ""


class CertificateRotator:
    """Creates, renews and serves the certificate in a Secret, and injects its CA."""

    def __init__(
        self,
        client: KubeClient,
        served: ServingCertificate,
        log: Logger,
        *,
        namespace: str,
        secret: str,
        service: str,
        clock: Callable[[], datetime] = lambda: datetime.now(UTC),
        until_trusted: Callable[[], Awaitable[None]] = lambda: asyncio.sleep(TRUST_S),
    ) -> None:
        self._client = client
        self._served = served
        self._log = log
        self._namespace = namespace
        self._secret = secret
        self._host = host_name(service, namespace)
        self._clock = clock
        self._until_trusted = until_trusted
        self._serving: CertificateBundle | None = None
        self._ownership: dict[str, Any] = {}
        """The labels and annotations that the Secret had last. Helm adopts a recreated one only if it has them."""
        self._dirty = asyncio.Event()
        self._worker: Worker[str] = Worker(client, self._sync, PACE, log=log, failure_event="webhook_certificate_not_kept")
        self._secrets: Store[objects.RawObject] = Store()
        self._validators: Store[objects.RawObject] = Store()
        self._crds: Store[objects.RawObject] = Store()

    def reflectors(self) -> Iterator[tuple[str, Reflector[objects.RawObject]]]:
        """Yield the reflectors to run alongside: one single-object watch each for the Secret, the webhooks and the CRD."""
        watched = (
            ("webhook-secret", SECRETS.raw(), self._secrets, self._secret, self._namespace),
            ("webhook-validators", VALIDATORS, self._validators, VALIDATORS_NAME, None),
            ("webhook-definition", CRDS, self._crds, CONVERTED, None),
        )
        for title, resource, store, name, namespace in watched:
            yield (
                title,
                Reflector(
                    self._client,
                    resource,
                    store,
                    dirty=self._dirty,
                    fingerprint=full_fingerprint,
                    log=get_logger("reflector"),
                    namespace=namespace,
                    field_selector=f"metadata.name={name}",
                    long_watches=True,
                ),
            )

    async def run(self) -> None:
        """Reconcile the certificate until cancelled; failures are logged and retried."""
        self._dirty.set()
        async with asyncio.TaskGroup() as group:
            group.create_task(self._worker.run(), name="certificate-keeper")
            while True:
                await self._wait()
                self._dirty.clear()
                if self._secrets.synced and self._validators.synced and self._crds.synced:
                    self._worker.request(self._secret)

    async def _sync(self, _: str) -> None:
        try:
            await self.step()
        except ssl.SSLError as error:
            raise KubeError(f"the certificate in Secret {self._secret} cannot be used: {error}") from error

    async def _wait(self) -> None:
        """Wait until something changed, or the wall clock has moved so far that the dates must be checked again."""
        began = self._clock()
        while not self._dirty.is_set() and abs((self._clock() - began).total_seconds()) < CHECK_EVERY_S:
            with suppress(TimeoutError):
                async with asyncio.timeout(CLOCK_EVERY_S):
                    await self._dirty.wait()

    async def step(self) -> None:
        """Renew the certificate if necessary, inject its CA, then serve it.

        Raises:
            KubeError: the API server refused, or did not answer.
            ssl.SSLError: the certificate in the Secret cannot be used.
        """
        document = self._document()
        if document is not None:
            self._ownership = _ownership_of(document)
        bundle = from_data(_data_of(document))
        wanted = renewal(bundle, self._host, self._clock())
        if wanted is Renewal.NOTHING:
            assert bundle is not None
            await self._pretrust(bundle)
        else:
            bundle = renewed(bundle or self._serving, wanted, self._host, self._clock())
            await self._pretrust(bundle)
            if not await self._store(document, bundle):
                return  # Another replica was faster; the watch delivers its version.
            self._log.info("webhook_certificate_renewed", what=wanted.value, host=self._host)
        await self._inject_ca(bundle.ca)
        self._served.load(bundle.certificate, bundle.key)
        self._serving = bundle

    async def _pretrust(self, bundle: CertificateBundle) -> None:
        """If the bundle has a different CA than the one being served, inject both and wait before switching.

        This applies to any source of the bundle: a renewal by any replica, a recreated Secret, or a manual edit.
        """
        if self._serving is None or ca_certificate(self._serving) == ca_certificate(bundle):
            return
        await self._inject_ca(combined_ca_bundle(bundle, self._serving))
        await self._until_trusted()

    def _document(self) -> Mapping[str, Any] | None:
        raw = self._secrets.get(ObjectKey(f"{self._namespace}/{self._secret}"))
        return None if raw is None else raw.document

    async def _store(self, document: Mapping[str, Any] | None, bundle: CertificateBundle) -> bool:
        """Write the Secret; return False if it changed since it was read."""
        body: dict[str, Any] = {
            "apiVersion": "v1",
            "kind": "Secret",
            **(document or {}),
            "data": {**_data_of(document), **bundle.as_data()},
        }
        try:
            if document is None:
                body["metadata"] = {"name": self._secret, "namespace": self._namespace, **self._ownership}
                written = await self._client.create(SECRETS.raw(), body, namespace=self._namespace)
            else:
                written = await self._client.update(SECRETS.raw(), self._secret, body, namespace=self._namespace)
        except Conflict, AlreadyExists, NotFound:
            return False
        self._secrets.put(written, full_fingerprint)  # The watch may lag, and then the old version would be renewed once more.
        return True

    async def _inject_ca(self, ca_bundle: bytes) -> None:
        """Inject the CA bundle into the validating webhooks and the CRD's conversion webhook."""
        for resource, store, name, patch_for in (
            (VALIDATORS, self._validators, VALIDATORS_NAME, webhooks_ca_patch),
            (CRDS, self._crds, CONVERTED, crd_ca_patch),
        ):
            raw = store.get(ObjectKey(name))
            if raw is None:
                continue  # Not installed; the watch starts another step when it is.
            patch = patch_for(raw.document, ca_bundle)
            if not patch:
                continue
            patch["metadata"] = {"resourceVersion": raw.metadata.resource_version}
            try:
                written = await self._client.patch(resource, name, patch, kind=PatchKind.MERGE, field_manager=FIELD_MANAGER)
            except Conflict, NotFound:
                continue  # Changed since; the watch starts another step.
            store.put(written, full_fingerprint)
            self._log.info("webhook_authority_injected", object=f"{resource.kind} {name}")


def _ownership_of(secret: Mapping[str, Any]) -> dict[str, Any]:
    """Return a Secret's labels and annotations. kubectl's last-applied copy is left out: it may hold an old private key."""
    metadata = secret["metadata"]
    annotations = dict(metadata.get("annotations") or {})
    annotations.pop("kubectl.kubernetes.io/last-applied-configuration", None)
    return {"labels": metadata.get("labels") or {}, "annotations": annotations}


def _data_of(secret: Mapping[str, Any] | None) -> Mapping[str, str]:
    if secret is None:
        return {}
    return secret.get("data") or {}


def webhooks_ca_patch(document: Mapping[str, Any], ca_bundle: bytes) -> dict[str, Any]:
    """Return the merge patch (RFC 7396) that sets the caBundle of every webhook; empty if none is needed."""
    hooks = document.get("webhooks") or []
    # A merge patch replaces a list as a whole, so it must repeat the unchanged webhooks.
    patched_hooks = []
    for hook in hooks:
        client_config = _with_ca(hook.get("clientConfig") or {}, ca_bundle)
        patched_hooks.append({**hook, "clientConfig": client_config})
    return {} if patched_hooks == hooks else {"webhooks": patched_hooks}


def crd_ca_patch(document: Mapping[str, Any], ca_bundle: bytes) -> dict[str, Any]:
    """Return the merge patch that sets the caBundle of a CRD's conversion webhook; empty if none is needed."""
    conversion = document.get("spec", {}).get("conversion") or {}
    webhook = conversion.get("webhook") or {}
    client_config = webhook.get("clientConfig")
    if client_config is None:
        return {}
    new_config = _with_ca(client_config, ca_bundle)
    if new_config == client_config:
        return {}
    return {"spec": {"conversion": {"webhook": {"clientConfig": new_config}}}}


def _with_ca(client: Mapping[str, Any], ca_bundle: bytes) -> Mapping[str, Any]:
    """Return the clientConfig with this CA bundle (PEM); unchanged if it already contains it.

    A larger bundle is left alone: another replica is about to serve a certificate from a newer CA.
    """
    if ca_bundle in _decoded(client.get("caBundle")):
        return client
    return {**client, "caBundle": base64.b64encode(ca_bundle).decode("ascii")}


def _decoded(bundle: object) -> bytes:
    try:
        return base64.b64decode(str(bundle or ""), validate=True)
    except binascii.Error:
        return b""
