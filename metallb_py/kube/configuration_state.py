"""Maintains a daemon's ConfigurationState, which reports whether the configuration is in effect.

The controller's object is named `controller`, and each speaker's after its node. The object is created whenever it is missing,
and is owned by the daemon's Pod. Only changes are written, at most twice a second.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from typing import Any, Final

import msgspec

from config.kinds import GROUP, KINDS
from config.kinds.configuration_state import LABEL_COMPONENT_TYPE, LABEL_NODE_NAME
from config.model import ObjectRef
from config.problem import Problem, error_summary
from metallb_py.kube import objects
from metallb_py.kube.client import KubeClient, PatchKind
from metallb_py.kube.errors import AlreadyExists, NotFound
from metallb_py.kube.informer import Reflector
from metallb_py.kube.objects import ObjectKey
from metallb_py.kube.own_pod import OwnPod
from metallb_py.kube.resources import resource_of
from metallb_py.kube.store import Store, full_fingerprint
from metallb_py.kube.worker import Worker
from metallb_py.kube.workqueue import QueueLimits
from metallb_py.status.daemon import WriteQueue
from metallb_py.telemetry.log_protocol import Logger

STATES: Final = resource_of("ConfigurationState")
LIMITS: Final = QueueLimits(between_s=0.5, first_retry_s=1.0)


class Component(msgspec.Struct, frozen=True):
    """The daemon behind a ConfigurationState: object name and labels, condition type and field manager."""

    name: str
    labels: Mapping[str, str]
    condition: str
    field_manager: str


CONTROLLER: Final = Component("controller", {LABEL_COMPONENT_TYPE: "controller"}, "poolReconcilerValid", "poolReconciler")


def speaker(node: str) -> Component:
    """Return the Component of the speaker on a node."""
    labels = {LABEL_COMPONENT_TYPE: "speaker", LABEL_NODE_NAME: node}
    return Component(f"speaker-{node}", labels, "configReconcilerValid", "configReconciler")


class StateWriter:
    """Keeps the object up to date. Run run() and the reflector in tasks, and call report() after every compilation."""

    def __init__(
        self,
        client: KubeClient,
        component: Component,
        log: Logger,
        *,
        namespace: str,
        pod_name: str,
    ) -> None:
        self.is_published = False
        """Whether the object has ever carried our labels and annotations."""
        self._client = client
        self._component = component
        self._log = log
        self._namespace = namespace
        self._pod = OwnPod(client, namespace, pod_name, log)
        self._worker: Worker[str] = Worker(client, self._sync, LIMITS, log=log, failure_event="configuration_state_not_written")
        self._wanted_summary: str | None = None
        self._annotations: Mapping[str, str | None] = {}
        self._wake = asyncio.Event()
        self._store: Store[objects.RawObject] = Store()

    def reflector(self) -> Reflector[objects.RawObject]:
        """Return the reflector that watches the object; run it beside run()."""
        return Reflector(
            self._client,
            STATES,
            self._store,
            dirty=self._wake,
            fingerprint=full_fingerprint,
            long_watches=True,
            log=self._log,
            namespace=self._namespace,
            field_selector=f"metadata.name={self._component.name}",
        )

    def report(self, problems: Iterable[Problem]) -> None:
        """Make the object show these problems from now on."""
        wanted = error_summary(problems)
        if wanted != self._wanted_summary:
            self._wanted_summary = wanted
            self._wake.set()

    def annotate(self, annotations: Mapping[str, str | None]) -> None:
        """Add these annotations to the object. None removes one left by an earlier process."""
        if not annotations.items() <= self._annotations.items():
            self._annotations = {**self._annotations, **annotations}
            self._wake.set()

    @property
    def failures(self) -> int:
        """How many writes of the object failed."""
        return self._worker.failures

    def requests(self) -> WriteQueue:
        """The pending write of the object, for /status."""
        return self._worker.pending()

    async def run(self) -> None:
        """Keep the object up to date until cancelled."""
        self._wake.set()
        async with asyncio.TaskGroup() as group:
            group.create_task(self._worker.run(), name="configuration-state-writer")
            while True:
                await self._wake.wait()
                self._wake.clear()
                if self._wanted_summary is not None and self._store.synced:
                    self._worker.request(self._component.name)

    async def _sync(self, _: str) -> None:
        """Create or update the object as needed."""
        wanted = self._wanted_summary
        assert wanted is not None, "run() requests no write before the first report"
        seen = self._store.get(ObjectKey(f"{self._namespace}/{self._component.name}"))
        if seen is None:
            seen = await self._create()
        if seen is None:
            return  # Somebody else created it; the watch brings it.
        await self._adopt(seen)
        status = seen.document.get("status") or {}
        if summary_in(status, self._component.condition) == wanted:
            return
        patch = {"status": build_status(wanted, status, datetime.now(UTC), self._component.condition)}
        try:
            patched = await self._client.patch(
                STATES,
                self._component.name,
                patch,
                namespace=self._namespace,
                subresource="status",
                kind=PatchKind.MERGE,
                field_manager=self._component.field_manager,
            )
        except NotFound:
            return  # Just deleted; the watch reports it, and the object is created again.
        self._store.put(patched, full_fingerprint)

    async def _adopt(self, seen: objects.RawObject) -> None:
        """Set our labels, annotations and owner on an existing object."""
        metadata = seen.document.get("metadata") or {}
        labels = metadata.get("labels") or {}
        annotations = metadata.get("annotations") or {}
        owners = metadata.get("ownerReferences") or []
        owner = await self._pod.reference()
        wanted_owners = owners if owner is None else [owner]
        labelled = self._component.labels.items() <= labels.items()
        annotated = all(annotations.get(name) == text for name, text in self._annotations.items())
        if labelled and annotated and owners == wanted_owners:
            self.is_published = True
            return
        ours = {
            "labels": dict(self._component.labels),
            "annotations": dict(self._annotations),
            "ownerReferences": wanted_owners,
        }
        patch = {"metadata": ours}
        try:
            patched = await self._client.patch(
                STATES, self._component.name, patch, namespace=self._namespace, kind=PatchKind.MERGE
            )
        except NotFound:
            return  # Just deleted; the watch reports it, and the object is created again.
        self.is_published = True
        self._store.put(patched, full_fingerprint)

    async def _create(self) -> objects.RawObject | None:
        metadata: dict[str, Any] = {
            "name": self._component.name,
            "namespace": self._namespace,
            "labels": dict(self._component.labels),
            "annotations": {name: text for name, text in self._annotations.items() if text is not None},
        }
        owner = await self._pod.reference()
        if owner is not None:
            metadata["ownerReferences"] = [owner]
        body = {"apiVersion": STATES.api_version, "kind": STATES.kind, "metadata": metadata}
        try:
            created = await self._client.create(STATES, body, namespace=self._namespace)
        except AlreadyExists:
            return None
        self._store.put(created, full_fingerprint)
        return created


def summary_in(status: Mapping[str, Any], type_: str) -> str | None:
    """Return the error summary of a status; None if the status is not as we would write it."""
    summary = status.get("errorSummary")
    condition = _condition_in(status, type_)
    if not isinstance(summary, str) or condition is None:
        return None
    expected = _condition(type_, summary, str(condition.get("lastTransitionTime", "")))
    complete = condition == expected and status.get("result") == _result(summary)
    return summary if complete else None


def build_status(summary: str, before: Mapping[str, Any], now: datetime, type_: str) -> dict[str, Any]:
    """Return the status with this error summary. Conditions of other types stay, and a time changes only with its condition."""
    condition = _condition(type_, summary, now.strftime("%Y-%m-%dT%H:%M:%SZ"))
    old = _condition_in(before, type_)
    if old is not None and old.get("status") == condition["status"] and old.get("lastTransitionTime"):
        condition["lastTransitionTime"] = old["lastTransitionTime"]
    conditions = before.get("conditions") or ()
    foreign = [entry for entry in conditions if entry.get("type") != type_]
    return {"result": _result(summary), "errorSummary": summary, "conditions": [*foreign, condition]}


def _result(summary: str) -> str:
    return "Invalid" if summary else "Valid"


def _condition_in(status: Mapping[str, Any], type_: str) -> Mapping[str, Any] | None:
    conditions: Iterable[Mapping[str, Any]] = status.get("conditions") or ()
    matching = (condition for condition in conditions if condition.get("type") == type_)
    return next(matching, None)


def _condition(type_: str, summary: str, since: str) -> dict[str, Any]:
    return {
        "type": type_,
        "status": "False" if summary else "True",
        "reason": "ConfigurationError" if summary else "Reconciled",
        "message": summary,
        "lastTransitionTime": since,
    }


def reference(ref: ObjectRef, raw: objects.RawObject) -> objects.ObjectReference:
    """Return the reference to a configuration object for an Event."""
    return objects.ObjectReference(
        api_version=f"{GROUP}/{KINDS[ref.kind].storage.name}",
        kind=ref.kind,
        namespace=ref.namespace,
        name=ref.name,
        uid=raw.metadata.uid,
        resource_version=raw.metadata.resource_version,
    )
