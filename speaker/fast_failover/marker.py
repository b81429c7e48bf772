"""Sets Ready=False on the Pods of a dead node: the write that the node lifecycle controller makes 40 to 50 s later.

It never writes True; the kubelet of a live node does that by itself. The speaker's cache holds no Pod names, so the
EndpointSlices of the affected namespaces are read when needed. speaker/lost_pods.py chooses the Pods.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Iterable
from collections.abc import Set as AbstractSet
from contextlib import asynccontextmanager, suppress
from typing import Final

import msgspec

from metallb_py.kube import resources
from metallb_py.kube.client import KubeClient, PatchKind
from metallb_py.kube.decode import decode_object
from metallb_py.kube.errors import KubeError, NotFound
from metallb_py.kube.objects import EndpointSlice, ObjectKey, Pod, timestamp
from metallb_py.kube.transport import Request
from speaker.decide.failover_scope import Scope
from speaker.fast_failover.quorum import Mark
from speaker.fast_failover.routed import routed_services
from speaker.lost_pods import Candidate, PodSelection, pod_objection

CONDITION_REASON: Final = "NodeUnreachable"
"""The reason of the Ready condition. The admission policy requires it."""
CONCURRENCY: Final = 8
PODS_PER_TURN: Final = 200
TIMEOUT_S: Final = 1.0
"""The timeout of a request, which grows with each attempt. It is short because an API server may have died with the node."""
_READY: Final = ("Ready", "True")


class Outcome(msgspec.Struct):
    """The result of one attempt to set Pods not ready: those marked, those skipped with the reason, and failed requests.

    `deferred` says that some Pods are left for a later attempt, because the node may only be paused.
    """

    marked: list[str] = []
    skipped: dict[str, str] = {}
    errors: list[str] = []
    deferred: bool = False


def _conditions(pod: Pod) -> list[tuple[str, str]]:
    return [(condition.type, condition.status) for condition in pod.status.conditions or ()]


async def check_permission(client: KubeClient, namespace: str) -> None:
    """Raise Forbidden unless Pod statuses may be patched. The test changes nothing, because no Pod can be named "-"."""
    with suppress(NotFound):
        await client.patch(resources.PODS, "-", {}, namespace=namespace, subresource="status")


async def choose(selection: PodSelection, slices: Iterable[EndpointSlice], scope: Scope) -> set[Candidate]:
    """Return the dead node's Pods that may be set not ready. Slices may list thousands, so other tasks run in between."""
    candidates = set()
    for candidate in selection.candidates(slices, scope):
        candidates.add(candidate)
        if len(candidates) % PODS_PER_TURN == 0:
            await asyncio.sleep(0)
    return candidates


class Marker:
    """One attempt to set the Pods of a dead node to not ready. `still_dead` is consulted before every write."""

    def __init__(self, client: KubeClient, selection: PodSelection, mark: Mark, still_dead: Callable[[], bool]) -> None:
        self._client = client
        self._selection = selection
        self._mark = mark
        self._still_dead = still_dead
        self._slots = asyncio.Semaphore(CONCURRENCY)
        self._outcome = Outcome()
        self._unmarked: dict[str, set[Candidate]] = {}

    async def run(self, cached: Collection[EndpointSlice], scope: Scope) -> Outcome:
        """Set the Pods not ready: first those behind our IPs, then those behind routes or annotated Services, then the rest.

        A failed request affects only its own Pod or namespace.
        """
        load_balancers = self._selection.affected(cached, Scope.LOAD_BALANCER)
        await self._mark_behind(load_balancers, scope)
        others = self._selection.affected(cached, scope) - load_balancers
        if len(others) > CONCURRENCY:
            routed = await routed_services(self._client)
            routed_or_annotated = {key for key in others if key in routed or self._selection.opts_in(key)}
            await self._mark_behind(routed_or_annotated, scope)
        await self._mark_behind(others, scope)
        return self._outcome

    async def _mark_behind(self, services: AbstractSet[ObjectKey], scope: Scope) -> None:
        namespaces = {key.partition("/")[0] for key in services}
        marks = [self._mark_in(namespace, services, scope) for namespace in sorted(namespaces)]
        await asyncio.gather(*marks)

    async def _mark_in(self, namespace: str, services: AbstractSet[ObjectKey], scope: Scope) -> None:
        """Set the dead node's Pods behind these Services not ready, in one namespace. Its slices are read once per attempt."""
        if namespace not in self._unmarked:
            self._unmarked[namespace] = set()
            slices: list[EndpointSlice] = []
            async with self._requests(f"EndpointSlices in {namespace}", count=1):
                slices, _ = await self._client.list(resources.ENDPOINT_SLICES, namespace=namespace)
            self._unmarked[namespace] = await choose(self._selection, slices, scope)
        behind_services = [candidate for candidate in self._unmarked[namespace] if candidate.services & services]
        due = {candidate for candidate in behind_services if candidate.uid not in self._mark.written}
        self._unmarked[namespace] -= due
        by_name = sorted(due, key=lambda candidate: candidate.name)
        await asyncio.gather(*map(self._mark_pod, by_name))

    async def _mark_pod(self, candidate: Candidate) -> None:
        key = f"{candidate.namespace}/{candidate.name}"
        if candidate.objection:
            self._outcome.skipped[key] = candidate.objection
            return
        false_mark_harms = candidate.udp or candidate.local or candidate.last_of_workload
        if false_mark_harms and self._mark.may_be_paused:
            self._outcome.deferred = True
            return
        async with self._requests(f"Pod {key}", count=2):
            pod = await self._read_if_ready(candidate)
            if pod is None:
                return
            if objection := pod_objection(candidate, pod):
                self._outcome.skipped[key] = objection
            elif not self._still_dead():
                self._outcome.errors.append(f"Pod {key}: a majority no longer confirms that its node is dead")
            else:
                try:
                    await self._write(pod, _conditions(pod).index(_READY))
                except KubeError:
                    if await self._read_if_ready(candidate) is None:  # Somebody else was faster.
                        return
                    raise
                self._mark.written.add(pod.uid)
                self._outcome.marked.append(key)

    async def _read_if_ready(self, candidate: Candidate) -> Pod | None:
        path = resources.PODS.path(namespace=candidate.namespace, name=candidate.name, subresource="status")
        body = await self._client.call(Request("GET", path))
        pod = decode_object(resources.PODS, body)
        is_same_pod = pod.uid == candidate.uid and pod.spec.node_name == self._mark.node
        is_ready = _READY in _conditions(pod)
        return pod if is_same_pod and is_ready else None

    async def _write(self, pod: Pod, index: int) -> None:
        """Replace the Ready condition, on the precondition that the Pod has not changed since it was read."""
        mark = self._mark
        meta = pod.metadata
        message = f"{mark.votes} of {mark.speakers} metallb-py speakers cannot reach node {mark.node}"
        condition = {
            "type": "Ready",
            "status": "False",
            "reason": CONDITION_REASON,
            "message": message,
            "lastTransitionTime": timestamp(),
        }
        patch = [
            {"op": "test", "path": "/metadata/resourceVersion", "value": pod.version},
            {"op": "replace", "path": f"/status/conditions/{index}", "value": condition},
        ]
        await self._client.patch(
            resources.PODS, meta.name, patch, namespace=meta.namespace, subresource="status", kind=PatchKind.JSON
        )

    @asynccontextmanager
    async def _requests(self, subject: str, *, count: int) -> AsyncIterator[None]:
        """Limit the concurrency and duration of `count` requests, and record their failure."""
        try:
            async with self._slots, asyncio.timeout(TIMEOUT_S * count * self._mark.attempt):
                yield
        except NotFound:
            pass
        except KubeError as error:
            self._outcome.errors.append(f"{subject}: {error.message}")
        except TimeoutError:
            self._outcome.errors.append(f"{subject}: the API server did not respond in time")
