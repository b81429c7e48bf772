"""The controller manager and scheduler: applies the changes that the other modules of this package compute.

The cache lags behind writes, so created and deleted Pods are remembered until it shows them. This prevents duplicate writes.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
from collections.abc import Awaitable, Iterable, Sequence
from datetime import UTC, datetime
from typing import Any, Final, TypeVar

import msgspec

from kube.errors import Conflict, KubeError, NotFound
from kube.objects import EndpointSlice, ObjectKey, View
from kube.resources import ENDPOINT_SLICES, Resource
from lab.embedded.controllers import endpoints, taints, workloads
from lab.embedded.controllers.deployments import sync_deployment
from lab.pods.cache import Cache
from lab.pods.client import LabClient, timestamp
from lab.pods.kinds import DAEMON_SETS, DEPLOYMENTS, NODES, PODS, REPLICA_SETS, DaemonSet, Deployment, Node, Pod, ReplicaSet
from telemetry.log import get_logger

RETRY_S: Final = 0.5
RESYNC_S: Final = 1.0
EXPECTATION_TIMEOUT_S: Final = 10.0
WRITE_BATCH: Final = 20

log = get_logger(__name__)

_Owner = Deployment | ReplicaSet | DaemonSet
_AnyOwner = TypeVar("_AnyOwner", Deployment, ReplicaSet, DaemonSet)


def _not_terminating(owners: Iterable[_AnyOwner]) -> list[_AnyOwner]:
    """Return those that are not being deleted."""
    return [each for each in owners if not workloads.is_terminating(each)]


class Manager:
    """Reconciles Deployments, ReplicaSets, DaemonSets, EndpointSlices and node conditions, and schedules Pods."""

    def __init__(self, client: LabClient, cache: Cache) -> None:
        self._client = client
        self._cache = cache
        self._dirty = cache.listen()
        self._assumed: dict[str, tuple[Pod, float]] = {}
        self._deleted: dict[str, float] = {}
        self._bound: dict[str, str] = {}
        self._slices_written: dict[ObjectKey, str] = {}
        self._renewed: dict[str, tuple[str, float]] = {}
        self._failed = False
        self._sliced: tuple[object, ...] = (None,) * 3

    async def run(self) -> None:
        """Decide and act until cancelled."""
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(RESYNC_S):
                    await self._dirty.wait()
            self._dirty.clear()
            if not self._cache.synced:
                continue
            self._failed = False
            await self._reconcile()
            if self._failed:
                await asyncio.sleep(RETRY_S)
                self._dirty.set()

    async def _reconcile(self) -> None:
        await self._monitor_nodes()
        pods = self._pods()
        nodes = list(self._cache.nodes.snapshot().values())
        deployments = list(self._cache.deployments.snapshot().values())
        replica_sets = list(self._cache.replica_sets.snapshot().values())
        daemon_sets = list(self._cache.daemon_sets.snapshot().values())
        for deployment in _not_terminating(deployments):
            changes = sync_deployment(deployment, replica_sets, pods, now=timestamp())
            await self._apply(DEPLOYMENTS, deployment, changes, makes=REPLICA_SETS)
        for replica_set in _not_terminating(replica_sets):
            changes = workloads.sync_replica_set(replica_set, pods)
            await self._apply(REPLICA_SETS, replica_set, changes, makes=PODS)
        for daemon_set in _not_terminating(daemon_sets):
            changes = workloads.sync_daemon_set(daemon_set, pods, nodes)
            await self._apply(DAEMON_SETS, daemon_set, changes, makes=PODS)
        for replica_set in workloads.orphans(replica_sets, deployments):
            await self._delete(replica_set)
        for pod in workloads.orphans(pods, (*replica_sets, *daemon_sets)):
            await self._delete(pod)
        await self._taint(nodes, pods)
        for pod, node in workloads.schedule(self._pods(), nodes):
            if await self._try(self._client.bind(pod, node)):
                self._bound[pod.metadata.uid] = node
        await self._write_slices()

    async def _try(self, request: Awaitable[Any]) -> bool:
        """Make one API call. A conflict is retried on the next event, other failures after RETRY_S."""
        try:
            await request
        except (NotFound, Conflict):
            return False
        except KubeError as error:
            log.warning("api_call_failed", error=str(error))
            self._failed = True
            return False
        return True

    def _pods(self) -> list[Pod]:
        """Return all Pods as the Cache will show them once it has every write."""
        now = asyncio.get_running_loop().time()
        seen = self._cache.pods.snapshot()
        uids = {pod.metadata.uid for pod in seen.values()}
        self._assumed = {u: (p, until) for u, (p, until) in self._assumed.items() if u not in uids and until > now}
        self._deleted = {u: until for u, until in self._deleted.items() if u in uids and until > now}
        self._bound = {u: node for u, node in self._bound.items() if u in uids or u in self._assumed}
        pods = [*seen.values(), *(pod for pod, _ in self._assumed.values())]
        return [self._placed(pod) for pod in pods if pod.metadata.uid not in self._deleted]

    def _placed(self, pod: Pod) -> Pod:
        node = self._bound.get(pod.metadata.uid, "")
        if pod.spec.node_name or not node:
            return pod
        return msgspec.structs.replace(pod, spec=msgspec.structs.replace(pod.spec, node_name=node))

    async def _apply(self, resource: Resource[Any], owner: _Owner, changes: workloads.Changes, *, makes: Resource[Any]) -> None:
        now = asyncio.get_running_loop().time()
        for view in changes.delete:
            await self._delete(view)
        for view, patch in changes.patch:
            of, meta = resource if view is owner else makes, view.metadata
            await self._try(self._client.patch(of, meta.name, patch, namespace=meta.namespace))
        for body in changes.create:
            try:
                made = await self._client.create(makes, body, namespace=owner.metadata.namespace)
            except (NotFound, Conflict):  # The namespace is gone, or the object exists already.
                continue
            except KubeError as error:
                log.warning("not_created", kind=makes.kind, owner=owner.key, error=str(error))
                self._failed = True
                return
            if isinstance(made, Pod):
                self._assumed[made.metadata.uid] = (made, now + EXPECTATION_TIMEOUT_S)
        status = owner.status
        if any(status.get(key) != value for key, value in changes.status.items()) or any(
            key not in changes.status for key in status if key != "collisionCount"
        ):
            wanted = {"status": {**dict.fromkeys(status), **changes.status}}
            meta = owner.metadata
            await self._try(self._client.patch(resource, meta.name, wanted, namespace=meta.namespace, subresource="status"))

    async def _delete(self, view: View) -> None:
        meta = view.metadata
        resource: Resource[Any] = PODS if isinstance(view, Pod) else REPLICA_SETS
        gone = await self._try(self._client.delete(resource, meta.name, namespace=meta.namespace, uid=meta.uid))
        if isinstance(view, Pod):
            if gone:
                self._deleted[meta.uid] = asyncio.get_running_loop().time() + EXPECTATION_TIMEOUT_S
            if not view.spec.node_name:  # No kubelet will finish it.
                await self._try(self._client.remove(view))

    async def _write_slices(self) -> None:
        """Create, correct and delete EndpointSlices."""
        existing = self._cache.slices.snapshot()
        seen = (self._cache.services.snapshot(), self._cache.pods.snapshot(), existing)
        if all(now is before for now, before in zip(seen, self._sliced, strict=True)):
            return
        pods = list(self._cache.pods.snapshot().values())
        wanted = {
            ObjectKey(f"{body['metadata']['namespace']}/{body['metadata']['name']}"): body
            for service in self._cache.services.snapshot().values()
            if not workloads.is_terminating(service)
            for body in endpoints.slices_of(service, pods)
        }
        todo = list(wanted.items())
        for batch in (todo[at : at + WRITE_BATCH] for at in range(0, len(todo), WRITE_BATCH)):
            await asyncio.gather(*(self._write_slice(key, body, existing.get(key)) for key, body in batch))
        for key, slice_ in existing.items():
            ours = (slice_.metadata.labels or {}).get(endpoints.MANAGED_BY_LABEL) == endpoints.MANAGED_BY
            if ours and key not in wanted:
                meta = slice_.metadata
                self._slices_written.pop(key, None)
                await self._try(self._client.delete(ENDPOINT_SLICES, meta.name, namespace=meta.namespace, uid=meta.uid))
        if not self._failed:
            self._sliced = seen

    async def _write_slice(self, key: ObjectKey, body: dict[str, Any], existing: EndpointSlice | None) -> None:
        """Write one slice. It is not written again before the Cache had time to show it."""
        if existing is not None and endpoints.same_endpoints(existing, body):
            self._slices_written.pop(key, None)
            return
        digest = hashlib.sha256(msgspec.json.encode(body)).hexdigest()
        version = f"{digest} {existing.metadata.resource_version if existing else ''}"
        if self._slices_written.get(key) == version:
            return
        meta = body["metadata"]
        if existing is None:
            done = await self._try(self._client.create(ENDPOINT_SLICES, body, namespace=meta["namespace"]))
        else:
            done = await self._try(self._client.update(ENDPOINT_SLICES, meta["name"], body, namespace=meta["namespace"]))
        if done:
            self._slices_written[key] = version

    async def _monitor_nodes(self) -> None:
        """Mark nodes without a recent lease, and their Pods, as not ready."""
        now = asyncio.get_running_loop().time()
        leases = self._cache.leases.snapshot()
        for node in self._cache.nodes.snapshot().values():
            lease = leases.get(ObjectKey(f"kube-node-lease/{node.metadata.name}"))
            renewal = lease.spec.renew_time if lease else ""
            if self._renewed.get(node.metadata.name, ("", 0.0))[0] != renewal or node.metadata.name not in self._renewed:
                self._renewed[node.metadata.name] = (renewal, now)
            overdue = now - self._renewed[node.metadata.name][1] > workloads.NODE_GRACE_S
            if overdue and workloads.condition(node.status.conditions, "Ready") != "Unknown":
                await self._declare_unreachable(node)

    async def _taint(self, nodes: Sequence[Node], pods: Sequence[Pod]) -> None:
        """Give nodes the taints that follow from their state, and delete the Pods that do not tolerate them."""
        for node in nodes:
            wanted = taints.wanted(node, now=timestamp())
            if wanted != (node.spec.taints or ()):
                patch = {"spec": {"taints": [msgspec.to_builtins(taint) for taint in wanted] or None}}
                await self._try(self._client.patch(NODES, node.metadata.name, patch))
        for pod in taints.evicted(pods, nodes, now=datetime.now(UTC)):
            log.warning("pod_evicted", pod=pod.key, node=pod.spec.node_name)
            await self._delete(pod)

    async def _declare_unreachable(self, node: Node) -> None:
        log.warning("node_not_ready", node=node.metadata.name)
        condition = {
            "type": "Ready",
            "status": "Unknown",
            "reason": "NodeStatusUnknown",
            "message": "Kubelet stopped posting node status.",
            "lastTransitionTime": timestamp(),
        }
        others = [msgspec.to_builtins(each) for each in node.status.conditions or () if each.type != "Ready"]
        patch = {"status": {"conditions": [*others, condition]}}
        await self._try(self._client.patch(NODES, node.metadata.name, patch, subresource="status"))
        for pod in self._cache.pods.snapshot().values():
            if pod.spec.node_name == node.metadata.name and workloads.is_ready(pod):
                kept = [msgspec.to_builtins(each) for each in pod.status.conditions or () if each.type != "Ready"]
                unready = {"type": "Ready", "status": "False", "lastTransitionTime": timestamp()}
                patch = {"status": {"conditions": [*kept, unready]}}
                meta = pod.metadata
                await self._try(self._client.patch(PODS, meta.name, patch, namespace=meta.namespace, subresource="status"))
