"""Publishes what this node announces: one ServiceL2Status or ServiceBGPStatus per Service, and Events.

reconcile.py and reporting/bgp.py pass in every changed decision. Writes go through a work queue, so that a slow or unavailable
API server never delays an announcement. Only differences are written: a new status costs one create and one status patch. The
new owner of a Service deletes the objects that the previous node left behind.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

import msgspec

from config.codes import CODES
from config.kinds.service_l2_status import LABEL_NODE, LABEL_SERVICE_NAME, LABEL_SERVICE_NAMESPACE
from config.model import InterfaceName, NodeName, ObjectRef, PeerName, ServiceKey
from config.problem import Problem, Severity
from config.rules import MAINTENANCE
from metallb_py.kube import configuration_state, objects
from metallb_py.kube.client import KubeClient, PatchKind
from metallb_py.kube.errors import Conflict, KubeError, NotFound
from metallb_py.kube.events import DELAY_S, EventRecorder, EventType
from metallb_py.kube.objects import ObjectKey, ObjectReference, RawObject
from metallb_py.kube.own_pod import OwnPod
from metallb_py.kube.resources import Resource
from metallb_py.kube.store import Store
from metallb_py.kube.worker import Worker, run_shielded
from metallb_py.kube.workqueue import QueueLimits
from metallb_py.status.daemon import PendingWrite, WriteQueue
from metallb_py.telemetry.log_protocol import Logger
from speaker.decide.plan import Announce, Decision
from speaker.decide.reason import Reason
from speaker.inputs.cache_transform import SERVICE_BGP_STATUSES, SERVICE_L2_STATUSES
from speaker.inputs.stores import service_of_status
from speaker.reporting.metrics import Metrics

WRITE_LIMITS = QueueLimits(concurrent=4, delay_s=DELAY_S, first_retry_s=0.5)
CLEANUP_LIMITS = QueueLimits(delay_s=0.5, between_s=5.0, first_retry_s=1.0)
"""The pacing of the deletion of other nodes' status objects.

Takeovers are batched, because the cleanup lists the status objects of the whole cluster.
"""
FIELD_MANAGER = "metallb-speaker"
NODE_LOCAL_CODES = frozenset({"unresolved", "duplicate"})
"""Codes of problems that the controller cannot detect, because they depend on the node or on Secrets."""


def status_fingerprint(view: RawObject) -> object:
    """Return the part of a ServiceL2Status that we write."""
    return (view.metadata.labels, view.document.get("status"))


def desired_status(service: ServiceKey, node: NodeName, announce: Announce | None) -> Mapping[str, Any] | None:
    """Return the status that should exist, or None. It lists no interfaces if the advertisement names none."""
    if announce is None:
        return None
    namespace, _, name = service.partition("/")
    listed: Iterable[InterfaceName] = () if announce.on_every_interface else sorted(announce.interfaces)
    return {
        "node": node,
        "serviceName": name,
        "serviceNamespace": namespace,
        "interfaces": [{"name": interface} for interface in listed],
    }


def desired_bgp_status(service: ServiceKey, node: NodeName, peers: Sequence[PeerName]) -> Mapping[str, Any] | None:
    """Return the ServiceBGPStatus that should exist; None if the Service is announced to no peer."""
    if not peers:
        return None
    namespace, _, name = service.partition("/")
    return {"node": node, "serviceName": name, "serviceNamespace": namespace, "peers": sorted(peers)}


class StatusKind(msgspec.Struct, frozen=True):
    """A kind of status object.

    `prefix` is its generateName, and `list_field` the list that the API server omits when empty. With `exclusive`, only one
    node has an object for each Service.
    """

    resource: Resource[RawObject]
    prefix: str
    list_field: str
    exclusive: bool


L2_STATUS = StatusKind(SERVICE_L2_STATUSES, "l2-", "interfaces", exclusive=True)
BGP_STATUS = StatusKind(SERVICE_BGP_STATUSES, "bgp-", "peers", exclusive=False)


class StatusReporter:
    """Writes the status objects and Events of one protocol. A reflector fills `store` with this node's status objects."""

    def __init__(
        self,
        client: KubeClient,
        recorder: EventRecorder,
        store: Store[RawObject],
        services: Store[objects.Service],
        *,
        me: NodeName,
        namespace: str,
        pod_name: str,
        metrics: Metrics,
        log: Logger,
        kind: StatusKind = L2_STATUS,
    ) -> None:
        self.kind = kind
        self._client = client
        self._metrics = metrics
        self._recorder = recorder
        self.store = store
        self._services = services
        self._me = me
        self._namespace = namespace
        self._log = log
        self._pod = OwnPod(client, namespace, pod_name, log)
        self._writer: Worker[ServiceKey] = Worker(
            client, self._write, WRITE_LIMITS, log=log, failure_event="status_not_written", failed=self._count_failure
        )
        self._cleaner: Worker[str] = Worker(
            client,
            self._remove_predecessors,
            CLEANUP_LIMITS,
            log=log,
            failure_event="old_statuses_not_removed",
            failed=self._count_failure,
        )
        self._desired: dict[ServiceKey, Mapping[str, Any]] = {}
        self._kept: set[ServiceKey] = set()  # The Services that this node announces in spite of maintenance.
        self._taken_over: set[ServiceKey] = set()
        self._pending: set[ServiceKey] = set()
        self._present: defaultdict[ServiceKey, dict[ObjectKey, RawObject]] = defaultdict(dict)
        """This node's objects, from the watch or from our last write, whichever is newer."""
        self._service_of: dict[ObjectKey, ServiceKey] = {}
        self._before_restore: set[ObjectKey] = set()
        """The objects whose known version is from before a restore of etcd, and cannot be compared."""
        self._complete = False
        self._reported: dict[ObjectRef, str] = {}
        self.wake = asyncio.Event()
        """Set when there may be something to write, also by the reflector of `store`."""

    def restored(self) -> None:
        """Distrust the versions of all known objects, because etcd was restored."""
        self._before_restore.update(self._service_of)

    def changed(self, service: ServiceKey, before: Decision | None, after: Decision | None) -> None:
        """Record a changed layer 2 decision, and emit its Events."""
        old = None if before is None else before.announce
        new = None if after is None else after.announce
        if after is not None and after != before:
            self._warn_about(service, before, after)
        self.set_kept(service, kept=after is not None and after.kept_in_maintenance)
        if new == old:
            return
        if new is not None:
            self.assigned(service, "layer2")
            may_have_had_other_owner = before is None or before.winner not in {None, self._me}
            if old is None and may_have_had_other_owner:
                self._taken_over.add(service)  # A Service without a previous owner has nothing to clean up.
        self.want(service, desired_status(service, self._me, new))

    def _warn_about(self, service: ServiceKey, before: Decision | None, after: Decision) -> None:
        if after.reason in {Reason.NO_USABLE_INTERFACE, Reason.ADDRESS_OF_GATEWAY}:
            for address in after.addresses:
                text = f'announcing "{address}" from node "{self._me}" with protocol "layer2" failed: {after.detail}'
                self.warn(service, "announceFailed", text)
        if after.reason is Reason.ADDRESS_TAKEN:
            self.warn(service, "AddressTaken", f"{after.detail}; another IP will be assigned if the pool has one")
        announces_split = after.split and after.announce is not None
        split_was_reported = before is not None and before.announce is not None and before.split == after.split
        if announces_split and not split_was_reported:
            self.warn(service, "SharedIPSplit", f"{after.split}. {CODES['LB150'].remedy}")

    def about(self, ref: ObjectRef, raw: RawObject, reason: str, note: str, kind: EventType = "Warning") -> None:
        """Emit an Event about a configuration object."""
        self._recorder.emit(configuration_state.reference(ref, raw), kind, reason, note)

    def assigned(self, service: ServiceKey, protocol: str) -> None:
        """Emit an Event that this node announces a Service."""
        self._emit(service, "Normal", "nodeAssigned", f'announcing from node "{self._me}" with protocol "{protocol}"')

    def want(self, service: ServiceKey, status: Mapping[str, Any] | None) -> None:
        """Set the desired status of a Service; None means that no object should exist."""
        if status is None:
            self._desired.pop(service, None)
        else:
            self._desired[service] = status
        self._pending.add(service)
        self.wake.set()

    def set_kept(self, service: ServiceKey, *, kept: bool) -> None:
        """Say whether a Service is announced in spite of maintenance. Its object then has a label, which lbctl reads."""
        if kept == (service in self._kept):
            return
        if kept:
            self._kept.add(service)
        else:
            self._kept.remove(service)
        self._pending.add(service)
        self.wake.set()

    def problems(self, problems: Sequence[Problem], find: Callable[[ObjectRef], RawObject | None]) -> None:
        """Emit an Event on each BGPPeer with a problem that only this node sees, once per change.

        The controller reports the rest.
        """
        messages: dict[ObjectRef, list[str]] = {}
        for problem in problems:
            is_peer_error = problem.object.kind == "BGPPeer" and problem.severity is Severity.ERROR
            if is_peer_error and problem.code in NODE_LOCAL_CODES:
                messages.setdefault(problem.object, []).append(f"{problem.path}: {problem.message}")
        texts = {ref: "; ".join(parts) for ref, parts in messages.items()}
        for ref, text in texts.items():
            raw = find(ref)
            if text != self._reported.get(ref) and raw is not None:
                self.about(ref, raw, "ConfigurationInvalid", f'on node "{self._me}": {text}')
        self._reported = texts

    def warn(self, service: ServiceKey, reason: str, text: str) -> None:
        """Emit a warning on a Service."""
        self._emit(service, "Warning", reason, text)

    def plan_complete(self) -> None:
        """Record that every Service has been decided once, so that stale status objects can be deleted."""
        if not self._complete:
            self._complete = True
            self.wake.set()

    async def run(self) -> None:
        """Write until cancelled; retry failures."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._writer.run(), name="status-writer")
            group.create_task(self._cleaner.run(), name="status-cleaner")
            while True:
                await self.wake.wait()
                self.wake.clear()
                if self._complete and self.store.synced:
                    self._enqueue()

    def pending(self) -> WriteQueue:
        """Return the Services whose status is not written yet, for /status."""
        queued = {str(key): PendingWrite(state="queued") for key in self._pending}
        with_writer = {str(key): state for key, state in self._writer.pending().items()}
        return queued | with_writer

    def _count_failure(self, _: str, __: KubeError, ___: float) -> None:
        self._metrics.update_errors.increase()

    def _emit(self, service: ServiceKey, kind: EventType, reason: str, text: str) -> None:
        view = self._services.get(ObjectKey(service))
        if view is None:
            return
        meta = view.metadata
        regarding = ObjectReference(
            api_version="v1",
            kind="Service",
            namespace=meta.namespace,
            name=meta.name,
            uid=meta.uid,
            resource_version=meta.resource_version,
        )
        self._recorder.emit(regarding, kind, reason, text)

    def _enqueue(self) -> None:
        """Queue the necessary writes, including repairs of objects that others changed or an earlier process left."""
        for key in sorted(self.store.take_changed()):
            view = self.store.get(key)
            if view is not None and service_of_status(view) is None:
                self._log.warning("status_without_labels", object=key)
            self._pending |= self._record(key, view)
        for service in sorted(self._pending):
            self._writer.request(service, reset_backoff=True)
        self._pending.clear()
        if self._taken_over and self.kind.exclusive:
            self._cleaner.request("of other nodes")

    def _record(self, key: ObjectKey, view: RawObject | None) -> set[ServiceKey]:
        """Update the cache with a status object's new version or its deletion; return the Services that it was or is about."""
        before = self._service_of.get(key)
        after = None if view is None else service_of_status(view)
        if before is not None:
            is_comparable = key not in self._before_restore
            if view is not None and is_comparable and _is_older(view, self._present[before][key]):
                return set()  # The watch does not show our last write yet.
            self._before_restore.discard(key)
            del self._present[before][key]
            del self._service_of[key]
            if not self._present[before]:
                del self._present[before]
        if view is not None and after is not None:
            self._present[after][key] = view
            self._service_of[key] = after
        return {service for service in (before, after) if service is not None}

    async def _write(self, service: ServiceKey) -> None:
        """Make the writes after which exactly one object of this node and Service has the desired status, or none exists."""
        desired = self._desired.get(service)
        present = list(self._present[service].values()) if service in self._present else []
        present.sort(key=lambda view: (view.metadata.creation_timestamp, view.metadata.name))
        # Speakers may not patch labels, so an object with the wrong ones is deleted once a new one exists.
        mislabelled = [view for view in present if _is_kept(view) != (service in self._kept)]
        usable = [view for view in present if view not in mislabelled]
        surplus = usable if desired is None else usable[1:]
        for view in surplus:
            await self._delete(view.metadata.name)
        if desired is not None and usable:
            await self._update(usable[0], desired)
        elif desired is not None:
            owner = await self._pod.reference()
            await run_shielded(self._create(service, desired, owner))
        for view in mislabelled:
            await self._delete(view.metadata.name)

    async def _update(self, view: RawObject, desired: Mapping[str, Any]) -> None:
        status = view.document.get("status") or {}
        written = {self.kind.list_field: [], **status}  # The API server omits an empty list.
        if written != desired:
            await self._write_status(view.metadata.name, desired)

    async def _create(self, service: ServiceKey, status: Mapping[str, Any], owner: Mapping[str, Any] | None) -> None:
        """Create an object, then write its status: the API server ignores a status in a create."""
        namespace, _, name = service.partition("/")
        metadata: dict[str, Any] = {
            "generateName": self.kind.prefix,
            "namespace": self._namespace,
            "labels": {LABEL_NODE: self._me, LABEL_SERVICE_NAME: name, LABEL_SERVICE_NAMESPACE: namespace},
        }
        if service in self._kept:
            metadata["labels"][MAINTENANCE] = "kept"
        if owner is not None:
            metadata["ownerReferences"] = [owner]
        body = {
            "apiVersion": self.kind.resource.api_version,
            "kind": self.kind.resource.kind,
            "metadata": metadata,
            "spec": {},
        }
        created = await self._client.create(self.kind.resource, body, namespace=self._namespace)
        self._record(ObjectKey(created.key), created)  # The watch may lag, and the object must not be created twice.
        await self._write_status(created.metadata.name, status)

    async def _write_status(self, name: str, status: Mapping[str, Any]) -> None:
        try:
            done = await self._client.patch(
                self.kind.resource,
                name,
                {"status": dict(status)},
                namespace=self._namespace,
                subresource="status",
                kind=PatchKind.MERGE,
                field_manager=FIELD_MANAGER,
            )
        except NotFound:
            self._log.info("status_gone", object=name)  # The watch will report its deletion, and then it is created again.
        else:
            self._record(ObjectKey(done.key), done)

    async def _delete(self, name: str) -> None:
        with contextlib.suppress(NotFound, Conflict):  # Another speaker was faster.
            await self._client.delete(self.kind.resource, name, namespace=self._namespace)

    async def _remove_predecessors(self, _: str) -> None:
        """Delete the objects that previous owners, usually dead nodes, left for Services that this node took over."""
        taken = {service for service in self._taken_over if service in self._desired}
        self._taken_over &= taken
        if not taken:
            return
        selector = ""
        if len(taken) == 1:
            (only_service,) = taken
            namespace, _, name = only_service.partition("/")
            selector = f"{LABEL_SERVICE_NAMESPACE}={namespace},{LABEL_SERVICE_NAME}={name}"
        listed, _ = await self._client.list(self.kind.resource, namespace=self._namespace, label_selector=selector)
        for view in listed:
            labels = view.metadata.labels or {}
            if service_of_status(view) in taken and labels.get(LABEL_NODE) != self._me:
                await self._delete(view.metadata.name)
        self._taken_over -= taken


def _is_kept(view: RawObject) -> bool:
    return MAINTENANCE in (view.metadata.labels or {})


def _is_older(view: RawObject, other: RawObject) -> bool:
    """Return whether one version of an object is older than another, if their resourceVersions are comparable."""
    are_comparable = view.uid == other.uid and view.version.isdecimal() and other.version.isdecimal()
    return are_comparable and int(view.version) < int(other.version)
